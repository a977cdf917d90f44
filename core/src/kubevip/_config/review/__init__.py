"""Finds what a valid configuration will get wrong: settings without an effect, and certificates."""
