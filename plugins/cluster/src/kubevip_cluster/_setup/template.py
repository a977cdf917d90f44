"""The configuration that `kubevip init` writes. Does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_cluster._config import ROLE_NAME
from kubevip_cluster._setup.installation import CA_KEY_NAME, PKI_NAME
from kubevip_cluster._setup.router_ids import choose_id
from kubevip_cluster._versions.version import HOME

if TYPE_CHECKING:
    from collections.abc import Collection

    from kubevip import IPAddress

HOW_TO_EDIT = "To change the configuration, run `kubevip edit` on any machine. Scripts use `kubevip apply FILE`."

_FILE = """\
# The configuration of the whole cluster. To change it, run `kubevip edit` on any machine, or `kubevip apply FILE`.
apiVersion: kubevip/v1

elections:
{election}

observers:
  # Lets the machines ask each other, over mutual TLS.
  cluster:
    pki: {home}/{pki}{port}
    caKey: {home}/{ca_key} # admits machines that have a token; keep it secret
    acceptApply: true # root on any machine can change this file on all of them

virtualIPs:
- name: web
  address: {address}

# Without a load balancer, clients reach the programs on the machine that holds the address.
# loadBalancers:
# - name: web
#   type: tcp
#   port: 80
#   bindTo: [web]
#   backends:
#   - {{address: 192.0.2.81, port: 8080}}
#   - {{address: 192.0.2.82, port: 8080}}
#   healthCheck: {{type: tcp}}
"""

_RAFT = """\
  # A majority of the machines chooses the holder of each address, so no two machines hold the same one.
  raft:
    join: {address} # new machines find the cluster at this virtual IP
    pki: {home}/{pki}{raft_port}
    roleFile: {home}/{role} # says whether this machine is the first, a member or a witness
    timing: {timing}"""

#: `steady` is written as numbers, because a member with 0.5.0 would refuse the name. 0.7.0 knows `quick` as `default`.
_TIMINGS = {
    "steady": "{heartbeat: 200ms, promise: 2900ms} # steady: tolerates pauses of 2 s; fails over 3 s after a power cut",
    "relaxed": "relaxed # fails over 1.2 s after a power cut, but also when a machine pauses for about a second",
    "quick": "default # quick: fails over 0.2 s after a power cut, but also when a machine pauses for that long",
}

_VRRP = """\
  # VRRP needs no majority. If the machines run but cannot reach each other, both hold the address.
  # It elects one group, so put each further virtual IP into the group of the first, as in `group: web`.
  vrrp:
    id: {id} # no other VRRP router on this network may have this ID{pair_timing}"""

#: A lease lasts 2.5 intervals, and a pause may begin just before its renewal. A backup waits for 3 intervals.
_PAIR_PRIORITY = "priority: 250 # of both machines; a high value shortens handovers. To choose the holder, use `prefer`"
_PAIR_TIMINGS = {
    "steady": ("interval: 1400ms # tolerates pauses of 2 s; fails over up to 4.3 s after a power cut", _PAIR_PRIORITY),
    "relaxed": (
        "interval: 400ms # tolerates pauses of 0.5 s; fails over up to 1.3 s after a power cut",
        _PAIR_PRIORITY,
    ),
    "quick": ("interval: 100ms # fails over 0.5 s after a power cut, but also when a machine pauses for 0.2 s",),
}


def write_configuration(
    address: IPAddress,
    *,
    is_pair: bool,
    timing: str | None,
    port: int | None = None,
    raft_port: int | None = None,
    used_ids: Collection[int] = (),
) -> str:
    """Return the text of a new cluster's first version. An option that is None keeps its default.

    :param used_ids: the router IDs that a pair must avoid.
    """
    fields = {
        "address": address if address.version == 4 else f'"{address}"',
        "home": HOME,
        "pki": PKI_NAME,
        "ca_key": CA_KEY_NAME,
        "role": ROLE_NAME,
        "timing": _TIMINGS[timing or "steady"],
        "pair_timing": "".join(f"\n    {line}" for line in _PAIR_TIMINGS[timing or "steady"]),
        "port": _write_port(port),
        "raft_port": _write_port(raft_port),
        "id": choose_id(address, used_ids),
    }
    return _FILE.format(election=(_VRRP if is_pair else _RAFT).format_map(fields), **fields)


def _write_port(port: int | None) -> str:
    return "" if port is None else f"\n    port: {port}"
