"""Watches the kernel's settings that balancing depends on, once for all listeners.

These are IP forwarding, strict reverse path filtering (`rp_filter`), and the room in the conntrack table. A *listener*
is one balanced port, which a `Balanced` describes. A `Finding` is a fact with its consequence and its remedy.
"""

from __future__ import annotations

import logging
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import sleep, to_thread

from kubevip import Finding
from kubevip_netfilter.local_address import is_local
from kubevip_netfilter.reverse_path import strict_filter
from kubevip_proxy_nft import _conditions
from kubevip_proxy_nft._conditions import BRIDGE_FILTER, EMPTIER, FORWARDING, NEARLY_FULL, ROUTE_LOOPBACK, Conditions

if TYPE_CHECKING:
    from collections.abc import Callable

    from kubevip import Machine
    from kubevip_proxy_nft._rules.balanced import Balanced

log = logging.getLogger("kubevip.nft")

#: How often the settings are read, which takes some 50 µs.
POLL_SECONDS = 5.0
#: The interfaces may have thousands of addresses, so they are read only once in this many polls.
POLLS_PER_INTERFACE_READ = 12

_TRACKED = "net.netfilter.nf_conntrack_count"
_MAX_TRACKED = "net.netfilter.nf_conntrack_max"

_IPVS_TABLE = Path("/proc/net/ip_vs")
_IPVS_HEADER_LINES = 3  # ip_vs_info_seq_show in net/netfilter/ipvs/ip_vs_ctl.c


def read_conditions() -> Conditions:
    """Return the kernel's current settings."""
    forwards = {version: value != 0 for version, name in FORWARDING.items() if (value := _read(name)) is not None}
    return Conditions(
        forwards=forwards,
        filters_bridges=frozenset(version for version, name in BRIDGE_FILTER.items() if _read(name)),
        routes_loopback=bool(_read(ROUTE_LOOPBACK)),
        tracked=_read(_TRACKED) or 0,
        max_tracked=_read(_MAX_TRACKED) or 0,
    )


class Settings:
    """Polls the kernel's settings, and reports those that prevent a listener from working.

    :param machine: reads the interfaces.
    :param changed: called when the result of `problem` may have changed.
    """

    def __init__(self, machine: Callable[[], Machine], changed: Callable[[], None]) -> None:
        self._read_machine = machine
        self._changed = changed
        self._conditions = read_conditions()
        self._machine = machine()
        self._strict: dict[str, Finding | None] = {}  # by interface: the cached result of `strict_filter`
        self._is_nearly_full = False

    @property
    def conditions(self) -> Conditions:
        """The settings as they were last read."""
        return self._conditions

    @property
    def machine(self) -> Machine:
        """The interfaces as they were last read, which may be a minute ago."""
        return self._machine

    def problem(self, balanced: Balanced) -> str:
        """Return the setting that prevents a listener from working, with the fix; "" if there is none."""
        finding = self._finding(balanced)
        return "" if finding is None else _conditions.show(finding)

    def find_lack_of_forwarding(self, balanced: Balanced) -> Finding | None:
        """Return a finding if IP forwarding is off although a backend of the listener needs it."""
        off = {version for version, is_on in self._conditions.forwards.items() if not is_on}
        stuck = {ip.version for it in balanced.targets if (ip := it.address).version in off and not is_local(ip)}
        return _conditions.forwarding(self._conditions, stuck)

    def _finding(self, balanced: Balanced) -> Finding | None:
        if (found := self.find_lack_of_forwarding(balanced)) is not None:
            return found
        if balanced.address is not None and balanced.address.version == 4:
            interface = self._machine.device_for(balanced.address)
            if (strict := self._strict_filter(interface)) is not None:
                return strict
        return _conditions.full_table(self._conditions) if self._is_nearly_full else None

    def _strict_filter(self, interface: str) -> Finding | None:
        if interface not in self._strict:
            found = strict_filter(interface, self._machine.default_device4)
            self._strict[interface] = None if found is None else Finding(**found._asdict())
        return self._strict[interface]

    async def run(self) -> None:
        """Follow the settings until cancelled."""
        while True:
            for _ in range(POLLS_PER_INTERFACE_READ):
                await sleep(POLL_SECONDS)
                self.refresh_settings()
            self._machine = await to_thread.run_sync(self._read_machine)
            self._strict.clear()
            self._changed()

    def refresh_settings(self) -> None:
        """Read the settings, and report changes."""
        before = self._conditions
        self._conditions = read_conditions()
        was_nearly_full = self._is_nearly_full
        self._is_nearly_full = self._conditions.fills(EMPTIER if was_nearly_full else NEARLY_FULL)
        if self._is_nearly_full != was_nearly_full:
            if self._is_nearly_full:
                log.warning("%s", _conditions.show(_conditions.full_table(self._conditions)))
            else:
                log.info("the kernel's connection tracking table has free space again")
        now = self._conditions
        is_switched = now.forwards != before.forwards or now.routes_loopback != before.routes_loopback
        if self._is_nearly_full != was_nearly_full or is_switched:
            self._changed()


def has_ipvs_services() -> bool:
    """Return whether IPVS serves any port, which it does without a socket. Many machines only load its module."""
    try:
        with _IPVS_TABLE.open("rb") as table:
            return any(islice(table, _IPVS_HEADER_LINES, None))
    except OSError:
        return False


def subnet_interfaces(machine: Machine) -> tuple[str, ...]:
    """Return the interfaces through which clients and backends may come: up, with a subnet, and not loopback."""
    return tuple(
        interface.name
        for interface in machine.interfaces
        if interface.is_up
        and (subnets := [own for own in interface.addresses if own.network.prefixlen < own.max_prefixlen])
        if not subnets[0].is_loopback
    )


def _read(name: str) -> int | None:
    try:
        return int(Path("/proc/sys", *name.split(".")).read_text())
    except OSError, ValueError:
        return None
