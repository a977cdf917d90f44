"""Random faults and random maintenance, and the holders of each address meanwhile."""
