"""Keeps addresses on devices: their state, the thread that works on the kernel, records, and the last will."""
