"""Writes the log lines and events about failovers, members, commands, pauses of the process, and certificates."""
