"""Builds the messages to the kernel and reads its answers. Pure."""
