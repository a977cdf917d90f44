"""Observes from outside: which host answers for an address, how long an outage is, what a process uses."""
