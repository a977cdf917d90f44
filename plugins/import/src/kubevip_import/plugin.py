"""Registers the command `kubevip import`, which converts files of keepalived, HAProxy or MetalLB for kubevip."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip import Command, hookimpl

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterable

    from kubevip.control import Client


def _configure(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "files",
        nargs="+",
        metavar="FILE",
        help="keepalived.conf and haproxy.cfg, in any order; HOST=FILE names the machine of a keepalived.conf. Or the "
        "old ConfigMap of MetalLB",
    )


def _run(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_import._command import run_import

    return run_import(parsed.files)


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide the command."""
    summary = (
        "print a configuration that replaces files of keepalived and HAProxy, or of an old MetalLB; changes nothing"
    )
    yield Command(name="import", summary=summary, configure=_configure, run=_run, category="configure")
