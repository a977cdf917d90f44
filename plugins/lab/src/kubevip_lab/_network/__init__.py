"""Hosts in network namespaces, the switch between the hosts, and their daemons."""
