"""Keeps addresses on their interfaces: their states, the kernel thread, the records, and the cleanup action."""
