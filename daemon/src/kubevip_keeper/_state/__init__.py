"""The state directory: where it is, its lock, and the count of starts."""
