"""Compares the wanted rules with those in the packet filter, for each backend. Pure."""
