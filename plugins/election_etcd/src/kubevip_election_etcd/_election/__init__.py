"""The election logic, without I/O. Candidates form a queue, and the first candidate holds the group."""
