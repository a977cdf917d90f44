"""The agent `k8s-group`: a background task that tells the raft election which nodes the Kubernetes cluster has."""
