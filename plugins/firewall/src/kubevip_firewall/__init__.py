"""nftables rules for virtual IPs: source NAT for egress traffic, and a port filter."""
