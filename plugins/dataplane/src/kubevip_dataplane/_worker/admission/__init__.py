"""Before a client is relayed: where it comes from, whether it may come in, and where it waits."""
