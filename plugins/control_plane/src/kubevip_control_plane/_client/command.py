"""`kubevip client-certificate`: the init container of a static Pod on k3s, rke2 and k0s.

The API servers of these installers refuse anonymous requests, so kubevip needs a client certificate. Only this command
sees the CA's private key, and it opens no connection. The main container, which uses the network, gets only a
certificate with minimal permissions.
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import save_file
from kubevip.errors import KubevipError, how_to_install
from kubevip_control_plane._installers import CLIENT_DIRECTORY, INSTALLERS
from kubevip_control_plane._manifest.objects import static_pod_rights
from kubevip_control_plane._manifest.parts import STATIC_POD_USER
from kubevip_control_plane._manifest.text import render
from kubevip_control_plane._manifest.wanted import LABEL

if TYPE_CHECKING:
    from kubevip.control import Client


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the options."""
    names = [name for name, installer in INSTALLERS.items() if installer.client is not None]
    parser.add_argument(
        "--installer",
        choices=names,
        required=True,
        help=(
            "the tool that installed the cluster; its CA signs the certificate, for the user kubevip-static-pod. "
            "Signing opens no connection, and needs the extra keys"
        ),
    )
    parser.add_argument(
        "--out",
        metavar="DIR",
        default=CLIENT_DIRECTORY,
        help=f"the directory for tls.crt, tls.key and kubeconfig (default: {CLIENT_DIRECTORY})",
    )
    parser.add_argument(
        "--grant",
        metavar="NAMESPACE",
        help=(
            "also give the certificate's user the permissions of `kubevip manifest rbac` for this namespace, by "
            "writing a manifest into the directory that the installer applies (default: no permissions)"
        ),
    )


def run(args: argparse.Namespace, client: Client) -> int:
    """Write the certificate. With `--grant`, also write the RBAC manifest that grants its permissions.

    :raises KubevipError: a file cannot be read or written, or the CA cannot sign.
    """
    try:
        from kubevip_control_plane._client.certificate import sign_certificate, write_login
    except ImportError:
        raise KubevipError(f"signing needs the library cryptography: {how_to_install('keys')}") from None
    installer = INSTALLERS[args.installer]
    files = installer.client
    assert files is not None  # argparse has checked the choice
    if args.grant is not None and not LABEL.fullmatch(args.grant):
        raise KubevipError(f"--grant: expected the name of a namespace, got {args.grant!r}")
    try:
        certificate, key = sign_certificate(
            STATIC_POD_USER.name, Path(files.ca_cert).read_bytes(), Path(files.ca_key).read_bytes()
        )
        write_login(Path(args.out), certificate, key, installer.ca_cert)
        if args.grant is not None:
            rights = render(*static_pod_rights(args.grant))
            Path(files.auto_deploy).mkdir(exist_ok=True)
            save_file(Path(files.auto_deploy, f"{STATIC_POD_USER.name}.yaml"), rights.encode())
    except OSError as error:
        raise KubevipError(f"{error.filename}: {error.strerror}") from None
    except ValueError as error:
        raise KubevipError(f"cannot sign with {files.ca_cert} and {files.ca_key}: {error}") from None
    print(f"{args.out}: for the user {STATIC_POD_USER.name}")
    return 0
