"""Rules of the kernel around virtual IPs: egress from an address, and a filter of its ports."""
