"""The daemon's process: start and stop, the link to its parent, control socket, log and real-time scheduling."""
