"""The logic of the workers, without I/O: route deadlines, BFD, and the commands for ExaBGP."""
