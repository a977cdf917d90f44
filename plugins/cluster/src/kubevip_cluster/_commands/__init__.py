"""The commands `init`, `join`, `token`, `leave` and `apply`."""
