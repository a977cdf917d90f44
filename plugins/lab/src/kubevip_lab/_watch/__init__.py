"""Observes from outside: the holder of an address, the length of an outage, the resources of a process."""
