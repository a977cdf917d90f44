"""How the server answers: discovery, watches, faults, and access to it."""
