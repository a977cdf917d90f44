"""The agent `k8s-group`, by which the nodes of a cluster elect among themselves."""
