"""Reports what the runtime's tasks do: to the status, the log, the plugins that observe events, and the elections."""
