"""The packet filter backends: nftables, iptables, and automatic selection between them."""
