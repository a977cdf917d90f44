"""Finds and checks plugins, and looks up their providers; has the two built-in providers."""
