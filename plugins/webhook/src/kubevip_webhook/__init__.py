"""A kubevip plugin that posts to a URL when a node gains or loses a group of virtual IPs."""
