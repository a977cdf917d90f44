"""Writes the blocks of a keepalived.conf from a seed, out of all directives that the import keeps for a pair.

A seed gives one instance or one sync group, with its scripts. The machines 1 and 2 get the same lines, except for
priority, state and their own addresses. A `Site` keeps the pair of keepalived apart from the pair of kubevip.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from random import Random

#: What a script asks. It fails while a file of that name, for its machine, is in the directory `failing`.
CHECK = '#!/bin/sh\nread host < /proc/sys/kernel/hostname\n[ ! -e "${0%/*}/failing/${host#?}-$1" ]\n'
#: Notes its arguments in a file for each machine and first argument.
NOTIFY = '#!/bin/sh\nread host < /proc/sys/kernel/hostname\nname=$1; shift\necho "$@" >> "${0%/*}/calls/$host-$name"\n'


@dataclass(frozen=True)
class Site:
    """`number` is 0 or 1. `hosts` has the last byte of each machine's address."""

    number: int
    hosts: tuple[int, int]
    folder: object


@dataclass
class Written:
    """`faults` names what can fail: a script on one machine, a device on one machine, or a process on both."""

    lines: list[str] = field(default_factory=list)
    addresses: list[str] = field(default_factory=list)
    routes: list[str] = field(default_factory=list)
    faults: list[tuple[str, str]] = field(default_factory=list)


def write_settings(seed: int) -> str:
    """Return `global_defs`, which all seeds of a run share."""
    lines = [
        "script_user root",
        "router_id judge",
        *Random(seed).sample(["vrrp_version 3", "v3_checksum_as_v2", ""], 2),
        "vrrp_startup_delay 1",
    ]
    return "global_defs {\n" + "\n".join(lines) + "\n}\n"


def write(seed: int, slot: int, machine: int, site: Site) -> Written:
    """Return the blocks of a seed for machine 0 or 1. `slot` is below 50, and differs among the seeds of a run."""
    rng, file, name = Random(seed), Written(), f"s{seed}"
    is_sync, priority = rng.random() < 0.25, rng.choice(((101, 100), (100, 120), (150, 100), (100, 103)))[machine]
    start = rng.choice(("", "state BACKUP", "preempt", "nopreempt", "preempt_delay 1", "state MASTER"))
    shared = [f"priority {priority}", "state BACKUP" if machine and start == "state MASTER" else start]
    shared += [rng.choice(("", "version 2", "version 3\nadvert_int 0.5", "advert_int 1"))]
    shared += [rng.choice(("", "", "strict_mode off", "old_unicast_checksum never", "v3_checksum_as_v2"))]
    shared += [rng.choice(("", "authentication {\nauth_type PASS\nauth_pass secret\n}"))]
    tracked = _write_checks(rng, name, file, site)
    if is_sync:
        weights = rng.choice(("", "sync_group_tracking_weight", "global_tracking"))
        file.lines += [
            f"vrrp_sync_group {name} {{\ngroup {{\n{name}a\n{name}b\n}}",
            weights,
            *_write_hooks(rng, name, site),
        ]
        is_in_group = rng.random() < 0.6
        file.lines += [*(tracked if is_in_group else []), "}"]
        tracked = [] if is_in_group else tracked
    for number, suffix in enumerate("ab" if is_sync else "a"):
        router, is_ipv6 = 1 + 100 * site.number + 2 * slot + number, number == 1 and rng.random() < 0.5
        address = f"fd77::{router}" if is_ipv6 else f"10.77.1.{router}"
        file.lines += [f"vrrp_instance {name}{suffix} {{", "interface e0", f"virtual_router_id {router}"]
        file.lines += [it for it in shared if not is_ipv6 or not it.startswith("version 2")]
        file.lines += [f"virtual_ipaddress {{\n{address}\n}}", *_write_hooks(rng, name + suffix, site)]
        file.addresses.append(address)
        if rng.random() < 0.2:
            file.lines += [f"virtual_ipaddress_excluded {{\n10.77.2.{router} dev e0\n}}"]
            file.addresses.append(f"10.77.2.{router}")
        if seed % 2:
            gateway = "dev e0" if seed % 4 == 1 else "via 10.77.0.1 metric 7"
            file.lines += [f"virtual_routes {{\n10.78.{router}.0/24 {gateway}\n}}"]
            file.routes.append(f"10.78.{router}.0/24")
        if rng.random() < 0.3 and not is_ipv6:
            own, peer = site.hosts[machine], site.hosts[1 - machine]
            file.lines += [f"unicast_src_ip 10.77.0.{own}\nunicast_peer {{\n10.77.0.{peer}\n}}"]
        file.lines += [*tracked, "}"]
    return file


def _write_checks(rng: Random, name: str, file: Written, site: Site) -> list[str]:
    """Add the scripts of a seed, and return the lines that track them."""
    scripts, devices = [], []
    for number in range(rng.choice((1, 1, 2, 3))):
        own, weight = f"{name}c{number}", rng.choice(("", "", "weight 2", "weight -2", "weight 30", "weight -60"))
        kind = rng.choice(("script",) * 5 + ("device", "process"))
        file.faults.append((kind, own))
        if kind == "device":
            devices.append(f"{own} {weight}")
            continue
        is_in_block = rng.random() < 0.7
        commands = (
            (f"/usr/bin/pgrep {own}", f"/usr/bin/pgrep -x {own}d")
            if kind == "process"
            else (f"{site.folder}/check {own}",)
        )
        file.lines += [f'vrrp_script {own} {{\nscript "{rng.choice(commands)}"', "interval 2", "timeout 5"]
        file.lines += [
            *rng.sample(("rise 2", "fall 2", "user root", "init_fail", "", ""), 2),
            weight * is_in_block,
            "}",
        ]
        scripts.append(f"{own} {weight * (not is_in_block)}")
    blocks = {"track_script": scripts, "track_interface": devices}
    return [f"{key} {{\n" + "\n".join(entries) + "\n}" for key, entries in blocks.items() if entries]


def _write_hooks(rng: Random, name: str, site: Site) -> list[str]:
    words = ("notify", "notify_master", "notify_backup", "notify_fault", "notify_stop")
    return [f'{it} "{site.folder}/notify {name}-{it}"' for it in words if rng.random() < 0.6]
