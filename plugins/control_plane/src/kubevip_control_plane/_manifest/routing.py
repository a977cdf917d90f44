"""Reads the options `--bgp-...` of `kubevip manifest`, and turns them into the manifest's BGP settings.

These settings configure the announcer `bgp`, the plugin that advertises a node's virtual IPs to routers.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any, TypeVar

from attrs import frozen

from kubevip_netfilter import bgp_options

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable

GivenT = TypeVar("GivenT")
ReadT = TypeVar("ReadT")

#: Where the container finds the password, of a Secret or of a file of the node.
PASSWORD_DIRECTORY = "/etc/kubevip-bgp"
PASSWORD_FILE = f"{PASSWORD_DIRECTORY}/password"

_EXPECTED = "expected ROUTER=AS[,OPTION...], such as 192.168.0.1=65000,bfd or eth1=external"
_OPTIONS = "bfd, dual, passive, multihop=N, port=N, hold=SECONDS, source=ADDRESS, node=NAME, label=KEY=VALUE"
_NAME = r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?"
_FLAGS: dict[str, dict[str, object]] = {
    "bfd": {"bfd": {}},
    "dual": {"families": ["ipv4", "ipv6"]},
    "passive": {"passive": True},
}
_RANGES = {"multihop": bgp_options.MULTIHOP, "port": (1, 65535), "hold": bgp_options.HOLD_SECONDS}


@frozen(kw_only=True)
class Routing:
    """The BGP settings of a manifest. `peers` has the same form as in the configuration."""

    asn: int
    peers: tuple[dict[str, Any], ...] = ()  # Any: YAML
    communities: tuple[str, ...] = ()
    secret: str | None = None
    password_file: str | None = None
    annotations: str | None = None

    @property
    def reads_node(self) -> bool:
        """Whether the peers depend on the Node's labels or annotations."""
        return self.annotations is not None or any("nodeSelector" in it for it in self.peers)

    def section(self) -> dict[str, object]:
        """Return the section of the announcer."""
        password = {"passwordFile": PASSWORD_FILE} if self.secret or self.password_file else {}
        communities = {"communities": list(self.communities)} if self.communities else {}
        return {"asn": self.asn, "peers": [it | password for it in self.peers], **communities}


def add_options(parser: argparse.ArgumentParser, *, is_static: bool) -> None:
    """Add the options; a static Pod can refer to no Secret, and reads no Node."""
    purpose = (
        "announce the addresses by BGP instead of ARP, with this AS number for the nodes. The addresses are "
        "assigned to lo, and every healthy node announces them unless you give --election"
    )
    parser.add_argument("--bgp-as", metavar="N", help=purpose)
    purpose = (
        "a BGP router to peer with; may be repeated. ROUTER is an address, or an interface for unnumbered BGP. "
        "AS is a number, internal or external. The options are bfd, dual (both IP families), passive, "
        "multihop=N, port=N, hold=SECONDS and source=ADDRESS. To peer from certain nodes only, add node=NAME or "
        "label=KEY=VALUE, as often as needed; label needs --services without --vip"
    )
    parser.add_argument("--bgp-peer", action="append", metavar="ROUTER=AS[,OPTION...]", help=purpose)
    purpose = "a BGP community to attach to all routes, such as 65000:100; may be repeated"
    parser.add_argument("--bgp-community", action="append", metavar="COMMUNITY", help=purpose)
    parser.add_argument(
        "--bgp-password-file", metavar="FILE", help="a file on each node that contains the BGP password"
    )
    if not is_static:
        parser.add_argument(
            "--bgp-secret", metavar="NAME", help="a Secret that contains the BGP password under the key `password`"
        )
        purpose = (
            "with --services and without --vip: also read BGP peers from kube-vip's annotations on each Node, such "
            "as PREFIX/peer-ip"
        )
        parser.add_argument("--bgp-annotations", metavar="PREFIX", help=purpose)


def read_routing(args: argparse.Namespace) -> Routing | None:
    """Return the BGP settings from the options, or None if no BGP option is given.

    :raises ValueError: naming the option and the remedy.
    """
    given: dict[str, Any] = {key: it for key, it in vars(args).items() if key.startswith("bgp_") and it is not None}
    if not given:
        return None
    if "bgp_as" not in given:
        raise ValueError(f"--{next(iter(given)).replace('_', '-')}: also name the AS of the nodes with --bgp-as")
    if "bgp_peer" not in given and "bgp_annotations" not in given:
        raise ValueError("--bgp-as: also name a router, such as --bgp-peer 192.168.0.1=65000")
    if "bgp_secret" in given and "bgp_password_file" in given:
        raise ValueError("--bgp-secret: use it or --bgp-password-file, not both")
    for key, pattern, expected in (
        ("bgp_secret", _NAME, "the name of a Secret"),
        ("bgp_annotations", _NAME, "a prefix such as bgp.example.com"),
        ("bgp_password_file", r"(/[\w@+-][\w.@+-]*)+", "an absolute path"),
    ):
        if key in given and not re.fullmatch(pattern, given[key], re.ASCII):
            raise ValueError(f"--{key.replace('_', '-')}: expected {expected}, got {given[key]!r}")

    peers = tuple(map(_read_peer, given.get("bgp_peer", ())))
    for_all = [it.get("address") or it["interface"] for it in peers if not {"nodes", "nodeSelector"} & it.keys()]
    twice = [it for at, it in enumerate(for_all) if it in for_all[:at]]
    if twice:
        raise ValueError(f"--bgp-peer: {twice[0]} is given twice; leave one out")

    asn = _read("--bgp-as", bgp_options.read_asn, given["bgp_as"])
    communities = tuple(given.get("bgp_community", ()))
    _read("--bgp-community", bgp_options.read_communities, communities)  # the manifest keeps the user's spelling
    return Routing(
        asn=asn,
        peers=peers,
        communities=communities,
        secret=given.get("bgp_secret"),
        password_file=given.get("bgp_password_file"),
        annotations=given.get("bgp_annotations"),
    )


def _read_peer(text: str) -> dict[str, Any]:
    """Return the settings of one peer from the value of `--bgp-peer`."""
    first, *options = text.split(",")
    router, _, asn = first.partition("=")
    peer: dict[str, Any] = {}
    if re.fullmatch(r"[A-Za-z][A-Za-z0-9_.-]{0,14}", router) and asn:
        peer["interface"] = router
    elif asn:
        peer["address"] = _read_address(router)
    else:
        raise ValueError(f"--bgp-peer: {_EXPECTED}, got {text!r}")
    peer["asn"] = asn if asn in ("internal", "external") else _read("--bgp-peer", bgp_options.read_asn, asn)

    for option in options:
        match option.split("=", 2):
            case [flag] if flag in _FLAGS:
                peer |= _FLAGS[flag]
            case [key, value] if key in _RANGES:
                minimum, maximum = _RANGES[key]
                if not (value.isdecimal() and minimum <= int(value) <= maximum):
                    raise ValueError(f"--bgp-peer: {key}: expected {minimum}-{maximum}, got {value!r}")
                peer |= {"holdTime": f"{int(value)}s"} if key == "hold" else {key: int(value)}
            case ["source", value]:
                peer["source"] = _read_address(value)
            case ["node", value] if re.fullmatch(_NAME, value):
                peer.setdefault("nodes", []).append(value)
            case ["label", key, value] if key:
                peer.setdefault("nodeSelector", {})[key] = value
            case _:
                raise ValueError(f"--bgp-peer: there is no option {option!r} (options: {_OPTIONS})")

    if "interface" in peer and {"passive", "multihop"} & peer.keys():
        raise ValueError(f"--bgp-peer: {router} is unnumbered, and can be neither passive nor multihop")
    if "source" in peer and (":" in peer["source"]) != (":" in peer.get("address", ":")):
        raise ValueError(f"--bgp-peer: the source {peer['source']} is of another family than the session with {router}")
    return peer


def _read_address(text: str) -> str:
    return str(_read("--bgp-peer", bgp_options.read_peer_address, text))


def _read(option: str, read: Callable[[GivenT], ReadT], value: GivenT) -> ReadT:
    """Return `read(value)`, and add the option's name to its error."""
    try:
        return read(value)
    except ValueError as error:
        raise ValueError(f"{option}: {error}") from None
