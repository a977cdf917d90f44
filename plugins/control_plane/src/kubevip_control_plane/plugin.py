"""For nodes of a Kubernetes control plane: the health check "apiserver", and `kubevip manifest`."""

from __future__ import annotations

import os
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

from kubevip import Command, Description, Provider, hookimpl, make_tls_context
from kubevip_control_plane._config import ApiServerConfig

if TYPE_CHECKING:
    import argparse
    from collections.abc import AsyncGenerator, Iterable
    from pathlib import Path

    from kubevip import CheckProvider, Host, Outlook
    from kubevip.abc import Check
    from kubevip.control import Client


@asynccontextmanager
async def open_apiserver(config: ApiServerConfig, host: Host) -> AsyncGenerator[Check]:
    """Make the check; it keeps no connection between two requests."""
    from kubevip_control_plane._check.apiserver import ApiServerCheck

    yield ApiServerCheck(config)


def describe_apiserver(config: ApiServerConfig, outlook: Outlook) -> Description:
    """Describe the request that this node would send, and check that its files can be loaded.

    The installer may not have created the files yet, so a missing file is an error only when a running daemon validates
    an edit.
    """
    from kubevip_control_plane._check.apiserver import url_of

    def load_pair(path: Path) -> None:
        make_tls_context(verify=False).load_cert_chain(path, config.key_file, password="")

    ca_file, cert_file, key_file = (
        path if path is not None and (outlook.asker == "daemon" or os.path.exists(path)) else None
        for path in (config.ca_file, config.cert_file, config.key_file)
    )
    problems = outlook.try_file("caFile", ca_file, lambda path: make_tls_context(ca_file=path))
    of_key = outlook.try_file("keyFile", key_file, lambda path: path.read_bytes())
    problems += of_key or outlook.try_file("certFile", key_file and cert_file, load_pair)
    return Description(lines=(f"{url_of(config)} (as {config.server_name})",), problems=problems)


def configure_manifest(parser: argparse.ArgumentParser) -> None:
    """Add the options of `kubevip manifest`."""
    from kubevip_control_plane._manifest.command import configure

    configure(parser)


def run_manifest(args: argparse.Namespace, client: Client) -> int:
    """Print the objects."""
    from kubevip_control_plane._manifest.command import run

    return run(args, client)


def configure_certificate(parser: argparse.ArgumentParser) -> None:
    """Add the options of `kubevip client-certificate`."""
    from kubevip_control_plane._client.command import configure

    configure(parser)


def run_certificate(args: argparse.Namespace, client: Client) -> int:
    """Write the certificate."""
    from kubevip_control_plane._client.command import run

    return run(args, client)


CLIENT_CERTIFICATE = Command(
    name="client-certificate",
    category="Kubernetes",
    summary="make the certificate with which kubevip logs in to the API server of k3s, rke2 or k0s",
    configure=configure_certificate,
    run=run_certificate,
)

MANIFEST = Command(
    name="manifest",
    category="Kubernetes",
    summary="print the Kubernetes objects that run kubevip in a cluster",
    configure=configure_manifest,
    run=run_manifest,
)

APISERVER = Provider(
    name="apiserver",
    summary="Check that the Kubernetes API server of this node is ready",
    config=ApiServerConfig,
    open=open_apiserver,
    describe=describe_apiserver,
)


@hookimpl
def kubevip_checks() -> Iterable[CheckProvider]:
    """Provide the check of the node's own API server."""
    yield APISERVER


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Provide `kubevip manifest`, and the command that its static Pods run first."""
    yield MANIFEST
    yield CLIENT_CERTIFICATE
