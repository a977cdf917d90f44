"""Reports what the tasks do: to the status, the log, the observers and the fitness of groups."""
