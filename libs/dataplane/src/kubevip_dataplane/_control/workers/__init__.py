"""Starts worker processes, talks to them, and replaces them."""
