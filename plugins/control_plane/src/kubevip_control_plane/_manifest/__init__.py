"""`kubevip manifest`: turns its options into the Kubernetes objects that run kubevip in a cluster."""
