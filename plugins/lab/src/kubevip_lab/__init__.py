"""`kubevip lab`: runs a kubevip cluster in network namespaces on one machine, injects faults and measures failovers."""
