"""A status page for a running kubevip: the holder of each address, members, load balancers and failovers."""
