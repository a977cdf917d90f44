"""`kubevip manifest`: from its options to the objects that run kubevip in a cluster."""
