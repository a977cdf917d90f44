"""Reads from objects of the cluster which nodes elect among themselves, and which Lease they replace."""
