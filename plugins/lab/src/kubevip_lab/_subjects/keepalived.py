"""Runs keepalived as the program under test (the subject) of `kubevip lab`, to compare its failover with kubevip's.

Each node has one VRRP instance, tuned for fast failover. keepalived does no load balancing here. A small web server on
every node (`Plan.serves_on_nodes`) serves the port.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import define

from kubevip_lab._network.daemon import Daemon, find_program
from kubevip_lab._network.host import DEVICE
from kubevip_lab._network.subject import Subject

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_lab._network.lab import Plan
    from kubevip_lab._network.network import Network

ADVERT_SECONDS = 0.01
"""The shortest advertisement interval of VRRP version 3, which counts in centiseconds (RFC 9568)."""
USUAL_SECONDS = 0.1
"""The common fast setting, which is also the default of kubevip's VRRP election."""
DEFAULT_SECONDS = 1.0
"""The interval of a keepalived.conf without `advert_int`."""

_FIRST_PRIORITY = 254  # a high priority shortens a backup's extra wait (RFC 9568 6.1, Skew_Time)


@define
class Keepalived(Subject):
    """Runs keepalived on each node. Its configuration and log are `keepalived-NODE.conf` and `keepalived-NODE.log`."""

    name: str = "keepalived"

    def control_process(self, node: str) -> int | None:
        """Return the child that speaks VRRP; its parent starts it again."""
        return next(iter(self.daemons[node].children()), None)


def find_keepalived() -> str:
    """Return the program's path, or raise `NotPermittedError`."""
    return find_program("keepalived", "try apt-get install keepalived")


def prepare_keepalived(
    network: Network, plan: Plan, directory: Path, advert_seconds: float = ADVERT_SECONDS
) -> Keepalived:
    """Write the nodes' files below `directory` and return the subject, not started.

    :raises NotPermittedError: it is not installed.
    """
    program = find_keepalived()
    subject = Keepalived()
    for index, node in enumerate(plan.nodes):
        stem = directory / f"keepalived-{node}"
        file = stem.with_suffix(".conf")
        file.write_text(keepalived_file(plan, node, _FIRST_PRIORITY - index, advert_seconds))
        arguments = [program, "--dont-fork", "--log-console", "--vrrp", "--use-file", str(file)]
        arguments += ["--pid", f"{stem}.pid", "--vrrp_pid", f"{stem}-vrrp.pid"]
        log = stem.with_suffix(".log")
        subject.daemons[node] = Daemon(host=network.hosts[node], arguments=arguments, log=log)
    return subject


def keepalived_file(plan: Plan, node: str, priority: int, advert_seconds: float = ADVERT_SECONDS) -> str:
    """Return a node's keepalived.conf. As with kubevip, a holder keeps its address (`nopreempt`).

    Further addresses belong to the same instance. They are excluded from its advertisements, which have limited room.
    """
    more = [f"        {vip}/32 dev {DEVICE}" for vip in plan.more_vips]
    return "\n".join(
        (
            "global_defs {",
            f"    router_id {node}",
            "    vrrp_version 3",
            "}",
            "vrrp_instance web {",
            "    state BACKUP",
            "    nopreempt",
            f"    interface {DEVICE}",
            "    virtual_router_id 77",
            f"    priority {priority}",
            f"    advert_int {advert_seconds:g}",
            "    virtual_ipaddress {",
            f"        {plan.vip}/32 dev {DEVICE}",
            "    }",
            *(("    virtual_ipaddress_excluded {", *more, "    }") if more else ()),
            "}",
            "",
        )
    )
