"""Edits the backends of load balancers: adds those that sources provide, and takes drained ones out of service."""
