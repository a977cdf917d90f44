"""Every place where a user can write a BGP value accepts the same values.

Three places write a section for the announcer `bgp`. A value that only they accept would make the announcer refuse the
whole section, and a value that only the announcer accepts would be refused for no reason.
"""

import argparse
import base64
import re

import pytest
from tests.support.checkout import PARTS, find_in_sources
from tests.support.k8s.metallb import PEER, make, pool

from kubevip import Section, structure
from kubevip.errors import ConfigError
from kubevip_announce_bgp._config import BgpConfig
from kubevip_control_plane._manifest.routing import add_options, read_routing
from kubevip_k8s.pools import read_pools
from kubevip_source_k8s._config import K8sSourceConfig
from kubevip_source_k8s._objects.peers import make_announcer

NAMES = ("no-export", "no-advertise", "no-export-subconfed", "blackhole", "graceful-shutdown")
#: For each kind of value: the values that are valid, and those that are not.
VALUES = {
    "asn": ([1, 65536, 2**32 - 1], [0, -1, 23456, 2**32]),
    "address": (["10.0.0.1", "2001:db8::1"], ["router", "0.0.0.0", "::", "224.0.0.1", "fe80::1", "2001:db8::1%eth0"]),
    "community": (
        ["0:0", "65535:65535", "65000:1:4294967295", "large:1:2:3", "large:1:2", "00000000001:1", *NAMES],
        ["", "1", "65536:1", "1:2:4294967296", "1:2:3:4", "-1:1", "1:1 ]", "\N{ARABIC-INDIC DIGIT ONE}:1", "quiet"],
    ),
    "communities": ([1, 64], [65]),  # how many
    "password": (["x" * 80, "é" * 40], ["x" * 81, "é" * 41, "\ud800"]),
    "routerId": (["1.2.3.4", "224.0.0.1"], ["0.0.0.0", "2001:db8::1", "router"]),
    "holdTime": ([3, 65535], [2, 65536]),
    "multihop": ([1, 255], [0, 256]),
    "interval": ([10, 60000], [9, 60001]),
    "multiplier": ([2, 255], [1, 256]),
    "minimumTtl": ([1, 255], [-1, 256]),
}


def numbered(count):
    return [f"1:{it}" for it in range(count)]


def file_accepts(section=None, **peer):
    data = {"asn": 65001, "peers": [{"address": "10.0.0.1", "asn": 65000, **peer}], **(section or {})}
    try:
        structure(Section(provider="bgp", data=data), BgpConfig)
    except ConfigError:
        return False
    return True


def manifest_accepts(asn=65001, peer="10.0.0.1=65000", communities=()):
    parser = argparse.ArgumentParser()
    add_options(parser, is_static=False)
    words = [f"--bgp-as={asn}", f"--bgp-peer={peer}", *(f"--bgp-community={it}" for it in communities)]
    try:
        read_routing(parser.parse_args(words))
    except ValueError:
        return False
    return True


def metallb_accepts(bfd=None, communities=(), **peer):
    objects = [
        pool("pool", "192.0.2.0/28"),
        make("BGPAdvertisement", "routes", communities=list(communities)),
        make("BFDProfile", "profile", **(bfd or {})),
        make("BGPPeer", "router", **PEER | peer, bfdProfile="profile"),
    ]
    return not read_pools(metallb=objects).problems


def node_accepts(key, value):
    annotations = {"node-asn": "65001", "peer-asn": "65000", "peer-ip": "10.0.0.1", key: str(value)}
    _, problems = make_announcer(K8sSourceConfig(), {}, annotations)
    return not problems


def in_base64(text):
    return base64.b64encode(text.encode(errors="surrogatepass")).decode()


#: By distribution and kind of value: a function that returns whether that place accepts a value.
PLACES = {
    "announce_bgp": {
        "asn": lambda it: file_accepts(asn=it),
        "address": lambda it: file_accepts(address=it),
        "community": lambda it: file_accepts({"communities": [it]}),
        "communities": lambda it: file_accepts({"communities": numbered(it)}),
        "password": lambda it: file_accepts(password=it),
        "routerId": lambda it: file_accepts(routerId=it),
        "holdTime": lambda it: file_accepts(holdTime=f"{it}s"),
        "multihop": lambda it: file_accepts(multihop=it),
        "interval": lambda it: file_accepts(bfd={"interval": f"{it}ms"}),
        "multiplier": lambda it: file_accepts(bfd={"multiplier": it}),
        "minimumTtl": lambda it: file_accepts(bfd={"minimumTtl": it}),
    },
    "control_plane": {
        "asn": lambda it: manifest_accepts(asn=it),
        "address": lambda it: manifest_accepts(peer="10.0.0.1=1,source=router" if it == "router" else f"{it}=1"),
        "community": lambda it: manifest_accepts(communities=[it]),
        "communities": lambda it: manifest_accepts(communities=numbered(it)),
        "holdTime": lambda it: manifest_accepts(peer=f"10.0.0.1=1,hold={it}"),
        "multihop": lambda it: manifest_accepts(peer=f"10.0.0.1=1,multihop={it}"),
    },
    "k8s_client": {
        "asn": lambda it: metallb_accepts(peerASN=it),
        "address": lambda it: metallb_accepts(peerAddress=it),
        "community": lambda it: metallb_accepts(communities=[it]),
        "communities": lambda it: metallb_accepts(communities=numbered(it)),
        "password": lambda it: metallb_accepts(password=it),
        "routerId": lambda it: metallb_accepts(routerID=it),
        "holdTime": lambda it: metallb_accepts(holdTime=f"{it}s"),
        "interval": lambda it: metallb_accepts(bfd={"transmitInterval": it}),
        "multiplier": lambda it: metallb_accepts(bfd={"detectMultiplier": it}),
        "minimumTtl": lambda it: metallb_accepts(bfd={"minimumTtl": it}),
    },
    "source_k8s": {
        "asn": lambda it: node_accepts("peer-asn", it),
        "address": lambda it: node_accepts("peer-ip", it),
        "password": lambda it: node_accepts("bgp-pass", in_base64(it)),
    },
}


@pytest.mark.parametrize(("place", "kind"), [(place, kind) for place, kinds in PLACES.items() for kind in kinds])
def test_place_accepts_exactly_the_valid_values(place, kind):
    valid, invalid = VALUES[kind]
    accepts = PLACES[place][kind]
    assert [it for it in valid if not accepts(it)] == []
    assert [it for it in invalid if accepts(it)] == []


def distributions_with(pattern):
    return {
        part.name for part in PARTS for file in find_in_sources(part, "**/*.py") if re.search(pattern, file.read_text())
    }


def test_every_user_of_the_checks_is_listed():
    assert distributions_with(r"import bgp_options|bgp_options import") == set(PLACES)


def test_only_the_library_checks_an_as_number():
    """Every check of an AS number has to exclude the reserved number, so a second check would contain it."""
    assert distributions_with(r"[=(] ?23456\b") == {"netfilter"}
