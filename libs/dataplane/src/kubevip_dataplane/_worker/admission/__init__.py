"""Admits clients before they are relayed: their origin, the source ranges, and the queue for backends."""
