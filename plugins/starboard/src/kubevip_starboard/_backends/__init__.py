"""Puts ranges into the packet filter: by nf_tables, by iptables, or by the one that suits the machine."""
