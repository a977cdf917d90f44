"""Measures failovers in rounds: inject a fault into the holder, wait for a new holder, and repair the fault."""
