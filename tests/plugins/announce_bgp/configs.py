"""Reads the keys of the announcer `bgp`."""

import yaml

from kubevip import Section, structure
from kubevip_announce_bgp._config import BgpConfig


def read(text, kind=BgpConfig):
    return structure(Section(provider="bgp", data=yaml.safe_load(text)), kind)


def read_peer(text):
    return read(f"{{asn: 65001, peers: [{{{text}}}]}}").peers[0]
