"""Holds only the name under which keepers import the cleanup action of the announcer "address"."""
