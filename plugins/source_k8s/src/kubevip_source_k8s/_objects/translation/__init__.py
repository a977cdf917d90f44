"""Translates the address requests of all objects into the virtual IPs, groups and listeners of this node."""
