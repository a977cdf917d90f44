"""The I/O of the election: requests, timers, reports to groups, and the cleanup action."""
