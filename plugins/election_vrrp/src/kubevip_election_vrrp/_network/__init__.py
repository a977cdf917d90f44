"""The sockets of the VRRP election: for advertisements, also after a crash, and for ARP and NDP."""
