"""The Lease election: the node that holds a Kubernetes Lease holds the virtual IPs that are assigned to that Lease."""
