"""Decides the next request for a Lease; no input or output."""
