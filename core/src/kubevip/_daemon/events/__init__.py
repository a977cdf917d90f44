"""Watches what no item of the runtime reports: members, commands, pauses of the process, and certificates."""
