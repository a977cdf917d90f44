"""Sets up a cluster, and lets its members ask each other over TLS."""
