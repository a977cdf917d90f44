"""Sockets between members, below the frames: opening them, waiting for them, limiting strangers."""
