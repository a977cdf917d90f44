"""The rules by which the agent forms a raft cluster, and recovers it after it has lost its quorum. No I/O."""
