"""Types for the fields of configuration classes. The core converts the user's YAML values into them."""

from ipaddress import IPv4Address, IPv6Address
from typing import NewType

IPAddress = IPv4Address | IPv6Address  #: An address of either family.

#: A TCP or UDP port, 1-65535; converted from an integer.
Port = NewType("Port", int)

Duration = NewType("Duration", float)
"""A time span in seconds. Users write it in the configuration as "150ms", "5s", "1m30s" or "1h"."""
