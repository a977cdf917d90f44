"""The promise rule: at most one process holds a group at any instant. Safety depends on this package alone."""
