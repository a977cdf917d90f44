"""The iptables backend, for kernels whose nf_tables does not support NAT."""

from __future__ import annotations

import shutil
import subprocess
from typing import TYPE_CHECKING

from kubevip.errors import AgentError
from kubevip_starboard._backends.backend import NotSupported
from kubevip_starboard._rules import iptables as rules
from kubevip_starboard._rules.ranges import networks_of

if TYPE_CHECKING:
    from kubevip_starboard._rules.ranges import Ranges

#: The iptables variants do not see each other's rules. Debian's `iptables` is either nft or legacy, and kube-proxy may
#: use the other variant.
_VARIANTS = ("", "-nft", "-legacy")
_PROGRAMS = {4: "iptables", 6: "ip6tables"}
#: The timeout for acquiring the iptables lock, and the total timeout of a command.
_LOCK_SECONDS = 5
_TOOL_SECONDS = 10
_LOCK_IS_BUSY = 4  # exit status RESOURCE_PROBLEM


class IptablesBackend:
    """Manages the iptables chain of one kubevip instance, for IPv4 and IPv6."""

    # The check interval is the same as kube-proxy's.
    name = "iptables"
    look_seconds = 30.0

    def __init__(self, instance: str) -> None:
        self._chain = rules.chain_name(instance)
        self._variant: str | None = None

    def keep(self, ranges: Ranges) -> bool:
        """See `Backend.keep`. Each call starts two processes that list the table's rules."""
        has_changed = False
        for version, program in _PROGRAMS.items():
            if networks := networks_of(ranges, version):
                saved = _run(program + self._find_variant() + "-save", "-t", "nat")
                text = rules.restore_text(saved, self._chain, networks)
                has_changed |= self._restore(program, text)
            else:
                has_changed |= self._remove(program)
        return has_changed

    def remove(self) -> bool:
        """See `Backend.remove`."""
        removed = [self._remove(program) for program in _PROGRAMS.values()]
        return any(removed)

    def close(self) -> None:
        """See `Backend.close`. This backend has no connection to close."""
        self._variant = None

    def _remove(self, program: str) -> bool:
        try:
            # List all tables, because naming one would create it.
            saved = _run(program + self._find_variant() + "-save")
        except NotSupported:
            return False
        return self._restore(program, rules.removal_text(saved, self._chain))

    def _restore(self, program: str, text: str) -> bool:
        if text:
            tool = f"{program}{self._find_variant()}-restore"
            _run(tool, "--noflush", "-w", str(_LOCK_SECONDS), given=text)
        return bool(text)

    def _find_variant(self) -> str:
        """Return the iptables variant that has kube-proxy's rules, or the machine's default if none has them yet."""
        if self._variant is None:
            there = [variant for variant in _VARIANTS if shutil.which(f"iptables{variant}-save")]
            if not there:
                raise NotSupported("there is no iptables-save: install iptables")
            for variant in there:
                if rules.KUBE_PROXY in _run(f"iptables{variant}-save"):  # lists the rules, and creates no table
                    self._variant = variant
                    return variant
            return there[0]
        return self._variant


def _run(tool: str, *arguments: str, given: str = "") -> str:
    """Run a tool and return its output.

    :raises NotSupported: when the tool is missing, or the kernel lacks its feature.
    :raises AgentError: when the tool fails; the message is the tool's own, in one line.
    """
    try:
        done = subprocess.run(
            [tool, *arguments], input=given, capture_output=True, text=True, timeout=_TOOL_SECONDS, check=False
        )
    except FileNotFoundError:
        raise NotSupported(f"there is no {tool}: install iptables") from None
    except subprocess.TimeoutExpired:
        raise AgentError(f"{tool} did not end within {_TOOL_SECONDS} s") from None
    except OSError as error:
        raise AgentError(f"{tool} cannot be run: {error.strerror}") from error
    if done.returncode == 0:
        return done.stdout
    said = " ".join(done.stderr.split())[:300]
    if done.returncode == _LOCK_IS_BUSY:
        raise AgentError(f"another program has held the lock of iptables for {_LOCK_SECONDS} s")
    if "Permission denied" in said:
        raise AgentError("no permission to change the packet filter: give kubevip the capability CAP_NET_ADMIN")
    if "Table does not exist" in said or "can't initialize" in said:
        raise NotSupported(f"{tool}: {said}")
    raise AgentError(f"{tool}: {said or f'exit status {done.returncode}'}")
