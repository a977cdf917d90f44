"""Warns of mistakes in a valid configuration: settings without an effect, and bad certificates."""
