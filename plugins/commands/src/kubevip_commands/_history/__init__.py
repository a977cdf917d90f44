"""A node's history of events: the observer that records it, the file that stores it, and the command that prints it."""
