"""Checks from the network's side that this node's links work, and that other nodes answer for their virtual IPs."""
