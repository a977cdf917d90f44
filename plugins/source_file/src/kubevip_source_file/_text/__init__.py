"""Parses the bytes of a file into plain Python values, and records each value's line number for error messages."""
