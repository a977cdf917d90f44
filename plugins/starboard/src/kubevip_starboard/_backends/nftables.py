"""Writes the rules that let address ranges bypass kube-proxy into an nftables table, and repairs that table.

The reconcile loop in `_agent` calls `keep` twice a second. If only the ranges have changed, `keep` updates the table's
sets. If another program has changed the table, `keep` replaces it. The code uses netlink, and needs no `nft` program.
"""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING

from kubevip.errors import AgentError
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_writer import WriterSocket
from kubevip_starboard._backends.backend import NotSupported
from kubevip_starboard._rules import nftables as rules

if TYPE_CHECKING:
    from kubevip_starboard._rules.ranges import Ranges

#: Errors which mean that the kernel lacks nf_tables, NAT in the inet family (before Linux 5.2), or NAT in nf_tables at
#: all, or that iptables has exclusive use of NAT (before Linux 4.18).
_UNSUPPORTED = (
    errno.EPROTONOSUPPORT,
    errno.EAFNOSUPPORT,
    errno.EOPNOTSUPP,
    errno.ENOENT,
    errno.EINVAL,
    errno.EBUSY,
)


class NftablesBackend:
    """Manages the nftables table of one kubevip instance."""

    name = "nftables"
    look_seconds = 0.5

    def __init__(self, instance: str) -> None:
        self._table = rules.table_name(instance)
        self._netlink: WriterSocket | None = None
        self._ranges: Ranges | None = None  # the argument of the last successful `keep`
        self._kept: rules.Intervals | None = None  # the same ranges, as the table has them
        self._generation = 0  # the kernel's count of transactions at that time
        self._listed: list[list[bytes]] = []  # the elements of the sets at the last successful check

    def keep(self, ranges: Ranges) -> bool:
        """See `Backend.keep`. Needs only one netlink request if the ranges and the ruleset are unchanged."""
        try:
            netlink = self._open()
            generation = netlink.generation()
            if ranges == self._ranges and generation == self._generation:
                return False
            wanted = rules.intervals(network for networks in ranges.values() for network in networks)
            has_changed = self._keep(netlink, wanted, is_untouched=generation == self._generation)
        except OSError as error:
            self.close()
            raise _explain(error) from error
        # Store the generation from before this change, so that no later change is missed.
        self._ranges = ranges
        self._kept = wanted
        self._generation = generation
        return has_changed

    def remove(self) -> bool:
        """See `Backend.remove`."""
        self._ranges = self._kept = None
        try:
            return self._open().remove_tables([INET], self._table)
        except OSError as error:
            self.close()
            explained = _explain(error)
            if isinstance(explained, NotSupported):
                return False
            raise explained from error

    def close(self) -> None:
        """See `Backend.close`."""
        if self._netlink is not None:
            self._netlink.close()
        self._netlink = self._ranges = self._kept = None
        self._listed = []

    def _open(self) -> WriterSocket:
        if self._netlink is None:
            self._netlink = WriterSocket(self._table)
        return self._netlink

    def _keep(self, netlink: WriterSocket, wanted: rules.Intervals, *, is_untouched: bool) -> bool:
        """Bring the table to the wanted state; return whether it had to change.

        :param is_untouched: no program has changed a rule since the last call.
        """
        before = self._kept if self._kept is not None else wanted
        if (is_untouched and self._kept is not None) or self._has(netlink, before):
            if before == wanted:
                return False
            try:
                netlink.commit(rules.change(self._table, before, wanted))
            except FileNotFoundError, FileExistsError:  # another program has just changed the table
                netlink.install([INET], rules.install(self._table, wanted))
        else:
            netlink.install([INET], rules.install(self._table, wanted))
        self._listed = []
        return True

    def _has(self, netlink: WriterSocket, expected: rules.Intervals) -> bool:
        """Return whether the table is still as this process wrote it, and contains the `expected` ranges."""
        if not netlink.is_intact():
            return False
        try:
            listed = [netlink.elements(INET, self._table, pools) for pools, *_ in rules.SETS.values()]
        except FileNotFoundError:
            return False
        if listed == self._listed:  # unchanged since the last successful check
            return True
        is_whole = all(
            set(rules.read_ends(of_family)) == set(rules.ends_of(expected[version], version))
            for version, of_family in zip(rules.SETS, listed, strict=True)
        )
        self._listed = listed if is_whole else []
        return is_whole


def _explain(error: OSError) -> AgentError:
    if error.errno in (errno.EPERM, errno.EACCES):
        return AgentError("no permission to change the packet filter: give kubevip the capability CAP_NET_ADMIN")
    if error.errno in _UNSUPPORTED:
        return NotSupported(f"the kernel cannot translate addresses in nf_tables ({error.strerror})")
    return AgentError(f"nf_tables: {error.strerror or error}")
