"""The files through which a member follows another program that knows its cluster: the agent `k8s-group`."""
