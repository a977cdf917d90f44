"""Registers the configuration source "file", and the command `kubevip sample`, which prints example files.

A source is a plugin that tells kubevip which virtual IPs and load balancers to run. kubevip calls the two hooks at the
end to discover the source and the command.
"""

from __future__ import annotations

import os
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip import Command, Provider, hookimpl

if TYPE_CHECKING:
    import argparse
    from collections.abc import AsyncGenerator, Iterable

    from kubevip import Host, SourceProvider
    from kubevip.abc import ConfigSource
    from kubevip.control import Client


@frozen(kw_only=True)
class FileConfig:
    """The settings of the source "file". The option `--config PATH` creates this section."""

    path: Path
    """The configuration file, in the native or the original format. kubevip checks it for changes once a second."""


@asynccontextmanager
async def open_file(config: FileConfig, host: Host) -> AsyncGenerator[ConfigSource]:
    """Create the source for the configured file, without reading the file yet."""
    from kubevip_source_file._source import FileSource

    path = os.path.abspath(config.path)  # noqa: ASYNC240 -- it reads no file
    yield FileSource(config.path, installed=host.shared(f"version of {path}"))


def configure_sample(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `kubevip sample`."""
    parser.add_argument(
        "what",
        choices=("config", "unit", "schema"),
        help="config: an example configuration (add --native for the recommended format); "
        "unit: a systemd unit that runs this installation; "
        "schema: a JSON Schema of the configuration and the installed plugins, for editors",
    )
    parser.add_argument(
        "--native",
        action="store_true",
        help="with config: use kubevip's native format, which supports all features (recommended); "
        "default: the original format of kube-vip 0.1",
    )
    parser.epilog = "To start a new configuration, run: kubevip sample config --native"


def print_sample(parsed: argparse.Namespace, client: Client) -> int:
    """Print the requested example file, and return the exit status."""
    from kubevip_source_file._sample import NATIVE, ORIGINAL, schema, unit

    if parsed.what == "config":
        print(NATIVE if parsed.native else ORIGINAL, end="")
    else:
        print(unit() if parsed.what == "unit" else schema(), end="")
    return 0


SAMPLE = Command(
    name="sample",
    category="configure",
    summary="print an example configuration (sample config --native), its JSON Schema, or a systemd unit",
    configure=configure_sample,
    run=print_sample,
)

FILE = Provider(
    name="file",
    summary="Read the configuration from a file",
    config=FileConfig,
    open=open_file,
    problem_kinds={"file-unapplied": "The cluster's installed file has an edit that is not in effect."},
)


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Register the configuration source "file"."""
    yield FILE


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Register the command `kubevip sample`."""
    yield SAMPLE
