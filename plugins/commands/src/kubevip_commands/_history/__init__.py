"""The history of a node: the observer that writes it, its file, and the command that prints it."""
