"""Turns the users' configuration into the desired state: reads, merges, resolves names, reports problems."""
