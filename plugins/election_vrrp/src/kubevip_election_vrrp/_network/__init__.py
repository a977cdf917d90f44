"""The sockets of the election: for advertisements, for the keeper's goodbye, and for ARP and NDP."""
