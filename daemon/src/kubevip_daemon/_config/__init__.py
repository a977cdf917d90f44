"""Turns the user's configuration into the desired state: reads it, merges it, resolves names, and reports problems."""
