"""Parses and validates the values that both configuration formats use: addresses, names, prefixes and members."""
