"""The last will: the parent process revokes the lease of a node whose process died."""
