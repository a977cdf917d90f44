"""The promise rule: at most one process holds a group at any instant. Safety rests on this room alone."""
