"""The options by which a command finds its cluster, as kubectl does."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip.errors import KubevipError

if TYPE_CHECKING:
    import argparse


def add_kubeconfig_options(parser: argparse.ArgumentParser) -> None:
    """Add `--kubeconfig` and `--context`."""
    parser.add_argument(
        "--kubeconfig",
        metavar="FILE",
        type=Path,
        help="the kubeconfig file (default: KUBECONFIG, else the Pod's service account, else ~/.kube/config)",
    )
    parser.add_argument(
        "--context", metavar="NAME", help="the kubeconfig context to use (default: the current context)"
    )


def find_kubeconfig(args: argparse.Namespace) -> Path | None:
    """Return the named file, else kubectl's default; None where KUBECONFIG or a Pod's service account gives the access.

    :raises KubevipError: none of these exists.
    """
    if args.kubeconfig is not None:
        return Path(args.kubeconfig)
    if os.environ.get("KUBECONFIG") or os.environ.get("KUBERNETES_SERVICE_HOST"):
        return None
    if not os.path.exists(default := os.path.expanduser("~/.kube/config")):
        raise KubevipError(f"there is no {default}: name a file of kubectl's format with --kubeconfig or KUBECONFIG")
    return Path(default)
