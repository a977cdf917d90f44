"""Connects the protocol to this machine's disk, clock and event loop. Nothing here makes decisions."""
