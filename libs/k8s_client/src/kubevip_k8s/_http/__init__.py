"""Requests to the API over HTTP, and their answers."""
