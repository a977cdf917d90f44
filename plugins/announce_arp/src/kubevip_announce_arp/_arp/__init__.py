"""The announcer "arp": sends gratuitous ARP and unsolicited neighbour advertisements, and detects conflicts."""
