"""Passes `manifest KIND` on to `kubevip manager` where the caller means kube-vip's command of that name."""

from __future__ import annotations

import argparse
import os
import sys
from typing import TYPE_CHECKING, Any, NoReturn

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

#: Every manifest of kube-vip needs one of these, and none is an option here.
_FLAGS = ("--controlplane", "--arp", "--bgp", "--table", "--wireguard", "--inCluster", "--leaderElection")


class KindParser(argparse.ArgumentParser):
    """The parser of one kind of manifest. It keeps kube-vip's arguments whole, as `kube_vip_arguments`."""

    def parse_known_args(  # pyright: ignore[reportIncompatibleMethodOverride]
        self, args: Iterable[str] | None = None, namespace: Any = None
    ) -> Any:  # Any: argparse has several overloads
        """Parse the arguments, unless they have a flag of kube-vip or the program was called by that name."""
        given = list(sys.argv[1:] if args is None else args)
        if os.path.basename(sys.argv[0]) == "kube-vip" or any(it.partition("=")[0] in _FLAGS for it in given):
            return argparse.Namespace(kube_vip_arguments=given), list[str]()
        return super().parse_known_args(given, namespace)


def pass_on(kind: str, arguments: Sequence[str]) -> NoReturn:
    """Become the command that prints manifests in kube-vip's shape."""
    os.execv(sys.executable, [sys.executable, "-P", "-m", "kubevip", "manager", "--manifest", kind, *arguments])
