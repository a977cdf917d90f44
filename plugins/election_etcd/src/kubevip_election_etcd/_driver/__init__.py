"""The I/O for the decisions of `_election`: maintains the connection, the lease and the cached keys."""
