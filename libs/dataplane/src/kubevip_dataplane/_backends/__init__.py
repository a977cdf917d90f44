"""Chooses the next backend, and records the health of each."""
