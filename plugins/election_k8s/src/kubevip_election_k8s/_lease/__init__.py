"""The rules of the Lease election, without I/O: they decide the next request for a Kubernetes Lease."""
