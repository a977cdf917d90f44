"""The configuration source "file", and the command `sample` that prints files to begin with."""

from __future__ import annotations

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
    """`--config PATH` stands for this section."""

    path: Path
    """The file, of the native or of kube-vip's own format. It is looked at once a second and read when it changed."""


@asynccontextmanager
async def open_file(config: FileConfig, host: Host) -> AsyncGenerator[ConfigSource]:
    """Open the file's source; the file is not read yet."""
    from kubevip_source_file._source import FileSource

    yield FileSource(config.path)


def configure_sample(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `kubevip sample`."""
    parser.add_argument(
        "what",
        choices=("config", "unit", "schema"),
        help="config: a configuration file to begin with; unit: a unit for systemd that runs this installation; "
        "schema: a JSON Schema of the file with the installed plugins, for editors",
    )
    parser.add_argument("--native", action="store_true", help="in the native format instead of kube-vip's own")


def print_sample(parsed: argparse.Namespace, client: Client) -> int:
    """Print a file to begin with; return the exit status."""
    from kubevip_source_file._sample import NATIVE, ORIGINAL, schema, unit

    if parsed.what == "config":
        print(NATIVE if parsed.native else ORIGINAL, end="")
    else:
        print(unit() if parsed.what == "unit" else schema(), end="")
    return 0


SAMPLE = Command(
    name="sample",
    summary="print a configuration file to begin with, its schema, or a unit for systemd",
    configure=configure_sample,
    run=print_sample,
)

FILE = Provider(name="file", summary="Read the configuration from a file", config=FileConfig, open=open_file)


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Yield the file source."""
    yield FILE


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide `kubevip sample`."""
    yield SAMPLE
