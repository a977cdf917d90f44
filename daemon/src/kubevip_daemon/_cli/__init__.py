"""The command line, and the status as text."""
