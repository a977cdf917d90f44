"""Reads from Kubernetes objects which nodes elect among themselves by raft, and which Lease they replace."""
