"""The addresses in sample frames of ARP and NDP."""

from __future__ import annotations

from ipaddress import ip_address

MAC, RIVAL = bytes.fromhex("0200000000aa"), bytes.fromhex("0200000000bb")
A4, A6 = ip_address("192.0.2.77"), ip_address("2001:db8:1:2::77:abcd")
