"""Netlink for addresses: their messages, the devices with their events, and local sockets."""
