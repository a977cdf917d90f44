"""Describes the announcers for `kubevip check` and `kubevip plan`, without contacting a cloud."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from attrs import evolve

from kubevip import Description, Opening, Place, Problem, Severity
from kubevip_announce_cloud._config import AwsConfig, HetznerConfig
from kubevip_announce_cloud._drivers.opening import MissingLibraryError, require_botocore
from kubevip_announce_cloud._drivers.token import read_token
from kubevip_observing.commands import validation

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip import Outlook
    from kubevip_announce_cloud._config import DriverConfig, HosterConfig, ProbeConfig


def describe_driver(config: DriverConfig, outlook: Outlook) -> Description:
    """Say whom the holder asks to move its addresses, and find the problems that need no request."""
    if isinstance(config, HetznerConfig):
        description = Description(lines=(f"assigns the addresses by {config.endpoint}",))
        problems = [*outlook.try_file("tokenFile", config.token_file, read_token), *_check_tls(config.endpoint)]
    elif isinstance(config, AwsConfig):
        description = Description(lines=(f"moves the addresses by {config.url}",))
        problems = list(_of_aws(config, outlook))
    else:
        description = validation.describe(config, outlook)
        problems = [*description.problems, *_of_hoster(config, outlook)]
    return evolve(description, problems=(*problems, *_find_unassigned(outlook)))


def describe_probe(config: ProbeConfig, outlook: Outlook) -> Description:
    """Describe the port, and the opening that it needs in the firewall."""
    return Description(
        lines=(f"answers probes on port {config.port} with 200",),
        openings=(Opening(purpose="the announcer probe", port=config.port, senders="the cloud's load balancer"),),
    )


def _of_aws(config: AwsConfig, outlook: Outlook) -> Iterator[Problem]:
    yield from outlook.try_file("credentialsFile", config.credentials_file, lambda file: file.open("rb").close())
    yield from _check_tls(config.url)
    try:
        require_botocore()
    except MissingLibraryError as error:
        yield Problem(place=Place(file=""), message=str(error), severity=outlook.severity_of(error))


def _of_hoster(config: HosterConfig, outlook: Outlook) -> Iterator[Problem]:
    if config.anchors and sum(vip.address.version == 4 for vip in outlook.vips) > 1:
        message = "a node has one anchor, so only one IPv4 address can use this announcer: remove it from the others"
        yield Problem(place=Place(file="", path=("anchors",)), message=message)


def _check_tls(url: str) -> Iterator[Problem]:
    parts = urlsplit(url)
    if parts.scheme == "http" and parts.hostname not in ("127.0.0.1", "::1", "localhost"):
        message = "plain HTTP shows the credentials to the network: use https://"
        yield Problem(place=Place(file="", path=("endpoint",)), message=message, severity=Severity.WARNING)


def _find_unassigned(outlook: Outlook) -> Iterator[Problem]:
    for vip in outlook.vips:
        if len(vip.announcers) == 1:
            message = "this announcer only steers packets, and nothing assigns the address: list `address` before it"
            yield vip.places.problem(message, "announce", severity=Severity.WARNING)
