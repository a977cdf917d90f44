"""Converts keepalived.conf: VRRP instances, their scripts, and virtual servers."""
