"""How a machine bootstraps, finds, joins and leaves a cluster."""
