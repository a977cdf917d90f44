"""The daemon's process: start and stop, the link to the keeper, control socket, log and real-time scheduling."""
