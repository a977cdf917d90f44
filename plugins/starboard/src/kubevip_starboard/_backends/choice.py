"""Selects the backend that suits this machine. The selection is repeated at every check of the rules."""

from __future__ import annotations

import socket
from typing import TYPE_CHECKING

from kubevip.errors import AgentError
from kubevip_starboard._backends.backend import NotSupported
from kubevip_starboard._backends.iptables import IptablesBackend
from kubevip_starboard._backends.nftables import NftablesBackend
from kubevip_starboard._config import BackendKind

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_starboard._backends.backend import Backend
    from kubevip_starboard._rules.ranges import Ranges

#: The interface to which kube-proxy in IPVS mode assigns the address of every Service.
IPVS_DEVICE = "kube-ipvs0"


class AutoBackend:
    """Uses nftables, and falls back to iptables. Writes no rules if kube-proxy runs in IPVS mode.

    The nftables rules also take precedence over kube-proxy in iptables mode. In IPVS mode the node itself has the
    Service address, and IPVS balances the traffic. IPVS needs the packet marks that kube-proxy's rules set, so those
    rules must not be bypassed.
    """

    def __init__(self, instance: str) -> None:
        self._backends: Sequence[Backend] = (NftablesBackend(instance), IptablesBackend(instance))
        self._used: Backend | None = None
        self._is_ipvs = False

    @property
    def name(self) -> str:
        """See `Backend.name`."""
        if self._is_ipvs:
            return "none: kube-proxy balances by IPVS"
        return "unknown" if self._used is None else self._used.name

    @property
    def look_seconds(self) -> float:
        """See `Backend.look_seconds`."""
        return (self._used or self._backends[0]).look_seconds

    def keep(self, ranges: Ranges) -> bool:
        """See `Backend.keep`."""
        if has_device(IPVS_DEVICE):
            has_changed = not self._is_ipvs and self.remove()
            self._is_ipvs = True
            return has_changed
        self._is_ipvs = False
        problems: list[str] = []
        for backend in self._backends:
            try:
                has_changed = backend.keep(ranges)
            except NotSupported as error:
                problems.append(str(error))
                continue
            self._used = backend
            return has_changed
        raise AgentError("; ".join(problems))

    def remove(self) -> bool:
        """See `Backend.remove`."""
        removed = [backend.remove() for backend in self._backends]
        return any(removed)

    def close(self) -> None:
        """See `Backend.close`."""
        for backend in self._backends:
            backend.close()


def has_device(name: str) -> bool:
    """Return whether this network namespace has an interface called `name`."""
    try:
        socket.if_nametoindex(name)
    except OSError:
        return False
    return True


def make_backend(kind: BackendKind, instance: str) -> Backend:
    """Create the backend of the given kind."""
    match kind:
        case BackendKind.NFTABLES:
            return NftablesBackend(instance)
        case BackendKind.IPTABLES:
            return IptablesBackend(instance)
        case BackendKind.AUTO:
            return AutoBackend(instance)
