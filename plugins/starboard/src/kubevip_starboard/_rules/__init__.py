"""Compares the wanted rules with the packet filter's rules, for each backend. Pure."""
