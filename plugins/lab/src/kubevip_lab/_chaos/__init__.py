"""Random faults at random times, and the holders of each address meanwhile."""
