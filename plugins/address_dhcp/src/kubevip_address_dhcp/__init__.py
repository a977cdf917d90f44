"""Virtual IPs from a DHCP server."""
