"""The addresses in sample headers of the PROXY protocol."""

from __future__ import annotations

V4, V6 = ("192.0.2.7", 40000), ("2001:db8::7", 40000)
TARGET = ("192.0.2.1", 443)
