"""VRRP without input and output (RFC 3768, RFC 9568): adverts, their mismatches, and the states of a router."""
