"""Reads the options `--cloud...` of `kubevip manifest`, which replace ARP by an announcer for a cloud."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from attrs import frozen

if TYPE_CHECKING:
    import argparse

#: The name of the announcer in the configuration, and of the volume with its credentials.
CLOUD = "cloud"
#: Where the container finds the credentials, of a Secret or of a file of the node.
CREDENTIALS_DIRECTORY = "/etc/kubevip-cloud"

#: For each announcer that takes credentials: its configuration key, and the key of the Secret.
_CREDENTIAL_KEYS = {"hetzner": ("tokenFile", "token"), "aws": ("credentialsFile", "credentials")}
_PATTERNS = {
    "--cloud-region": (r"[a-z]+(-[a-z]+)+-[0-9]+", "a region such as eu-central-1"),
    "--cloud-secret": (r"[a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?", "the name of a Secret"),
    "--cloud-credentials-file": (r"(/[\w@+-][\w.@+-]*)+", "an absolute path"),
}


@frozen(kw_only=True)
class Cloud:
    """The settings of a manifest for a cloud. The credentials are in `secret` or in the node's `file`."""

    provider: str
    region: str | None = None
    secret: str | None = None
    file: str | None = None

    @property
    def mounted_file(self) -> str:
        """The path of the credentials in the container."""
        _, name = _CREDENTIAL_KEYS[self.provider]
        return f"{CREDENTIALS_DIRECTORY}/{name}"

    def section(self) -> dict[str, object]:
        """Return the section of the announcer."""
        section: dict[str, object] = {"type": self.provider}
        if self.region is not None:
            section["region"] = self.region
        if self.secret or self.file:
            key, _ = _CREDENTIAL_KEYS[self.provider]
            section[key] = self.mounted_file
        return section


def add_cloud_options(parser: argparse.ArgumentParser, *, is_static: bool) -> None:
    """Add the options; a static Pod can refer to no Secret."""
    purpose = (
        "move the addresses by the API of Hetzner Cloud or AWS instead of ARP; with probe, answer the health check "
        "of a managed load balancer on port 62500"
    )
    parser.add_argument("--cloud", choices=("hetzner", "aws", "probe"), help=purpose)
    parser.add_argument("--cloud-region", metavar="REGION", help="with --cloud aws: the region of the nodes")
    purpose = (
        "a file on each node that contains Hetzner's API token, or AWS credentials in the format of "
        "~/.aws/credentials (default for AWS: the role of the instance)"
    )
    parser.add_argument("--cloud-credentials-file", metavar="FILE", help=purpose)
    if not is_static:
        purpose = "a Secret that contains that file: under the key `token` for Hetzner, and `credentials` for AWS"
        parser.add_argument("--cloud-secret", metavar="NAME", help=purpose)


def read_cloud(args: argparse.Namespace) -> Cloud | None:
    """Return the settings from the options, or None without `--cloud`.

    :raises ValueError: naming the option and the remedy.
    """
    provider: str | None = getattr(args, "cloud", None)
    given: dict[str, str] = {}
    for option, (pattern, expected) in _PATTERNS.items():
        value = getattr(args, option.removeprefix("--").replace("-", "_"), None)
        if value is None:
            continue
        if provider not in _CREDENTIAL_KEYS:
            raise ValueError(f"{option}: use it together with --cloud hetzner or --cloud aws")
        if not re.fullmatch(pattern, value, re.ASCII):
            raise ValueError(f"{option}: expected {expected}, got {value!r}")
        given[option] = value
    if provider is None:
        return None

    cloud = Cloud(
        provider=provider,
        region=given.get("--cloud-region"),
        secret=given.get("--cloud-secret"),
        file=given.get("--cloud-credentials-file"),
    )
    if cloud.secret and cloud.file:
        raise ValueError("--cloud-secret: use it or --cloud-credentials-file, not both")
    if provider == "aws" and cloud.region is None:
        raise ValueError("--cloud aws: also name the region, such as --cloud-region eu-central-1")
    if provider != "aws" and cloud.region is not None:
        raise ValueError("--cloud-region: use it together with --cloud aws")
    if provider == "hetzner" and not (cloud.secret or cloud.file):
        choices = "--cloud-secret or --cloud-credentials-file" if "cloud_secret" in args else "--cloud-credentials-file"
        raise ValueError(f"--cloud hetzner: also give the API token with {choices}")
    return cloud
