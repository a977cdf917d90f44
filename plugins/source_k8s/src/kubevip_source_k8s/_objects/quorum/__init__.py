"""The rules for a raft election on Kubernetes: its members, its recovery, and the Leases that it replaces. No I/O."""
