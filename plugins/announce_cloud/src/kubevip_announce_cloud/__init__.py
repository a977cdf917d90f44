"""Moves virtual IPs in a cloud, where ARP cannot."""
