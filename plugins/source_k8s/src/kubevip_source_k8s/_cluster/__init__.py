"""The I/O of the source: watches the API server, and writes the status of Services and Events."""
