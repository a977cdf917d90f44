"""Follows the cluster, and writes the allocator's decisions."""
