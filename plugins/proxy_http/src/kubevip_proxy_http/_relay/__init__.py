"""The data path, in worker processes: relays requests to backends, and their responses back to clients."""
