"""Brings the desired state about: one task for each service, group, address and listener."""
