"""Observes the nodes from outside: who holds an address, how long an outage lasts, and what a process costs."""
