"""Shared parts of observers that answer over HTTP: a small server, where it listens, and a reader of the status."""
