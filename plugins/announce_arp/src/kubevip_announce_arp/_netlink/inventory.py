"""Reads the devices and addresses as they are now."""

from kubevip_netfilter.devices import read_devices

__all__ = ["read_devices"]
