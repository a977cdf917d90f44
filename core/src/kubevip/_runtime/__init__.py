"""Makes the node match the desired state, with one task for each service, group, address and listener."""
