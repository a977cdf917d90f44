"""VRRP without I/O (RFC 3768, RFC 9568): advertisements, their mismatches, and the states of a router."""
