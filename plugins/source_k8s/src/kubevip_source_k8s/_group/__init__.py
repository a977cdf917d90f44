"""The agent `k8s-group`, which tells the raft election which nodes the Kubernetes cluster has."""
