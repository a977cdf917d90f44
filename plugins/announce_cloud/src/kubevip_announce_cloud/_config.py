"""The configuration keys of the announcers for clouds. The docstrings are the text of the configuration reference."""

from __future__ import annotations

import re
from collections.abc import Mapping
from ipaddress import IPv4Network
from pathlib import Path
from urllib.parse import urlsplit

from attrs import field, frozen

from kubevip import CommandLine, Duration, Port, Secret

#: The domains of AWS's separate partitions, by the beginning of a region's name (botocore's partitions.json).
_AWS_DOMAINS = {
    "cn-": "amazonaws.com.cn",
    "eusc-": "amazonaws.eu",
    "eu-isoe-": "cloud.adc-e.uk",
    "us-iso-": "c2s.ic.gov",
    "us-isob-": "sc2s.sgov.gov",
    "us-isof-": "csp.hci.ic.gov",
}


# These validators import late, because the entry module of a plugin may load no other distribution.
def _check_command(_: object, __: object, words: CommandLine) -> None:
    from kubevip_observing.commands.options import check_command

    check_command(words)


def _check_timeout(_: object, __: object, seconds: float) -> None:
    from kubevip_observing.commands.options import check_timeout

    check_timeout(seconds)


def _check_environment(_: object, __: object, variables: Mapping[str, str]) -> None:
    from kubevip_observing.commands.options import check_environment

    check_environment(variables)


def _check_poll(_: object, __: object, seconds: float) -> None:
    if not 1 <= seconds <= 86400:
        raise ValueError(f"expected 1s-24h, got {seconds:g} s")


def _check_endpoint(_: object, __: object, url: str | None) -> None:
    """Reject an invalid URL. The error does not quote the URL, because it may contain a password."""
    if url is None:
        return
    is_valid = re.fullmatch(r"https?://([\w.-]+|\[[0-9a-fA-F:]+\])(:\d{1,5})?(/[\w./-]*)?", url, re.ASCII)
    if not is_valid or urlsplit(url).port == 0:
        raise ValueError("expected a URL like https://api.example.org/v1, without a user, a password or a query")


def _check_region(_: object, __: object, region: str) -> None:
    if not re.fullmatch(r"[a-z]+(-[a-z]+)+-[0-9]+", region):
        raise ValueError(f"expected a region such as eu-central-1, got {region[:40]!r}")


def _check_route_tables(_: object, __: object, tables: tuple[str, ...]) -> None:
    for table in tables:
        if not re.fullmatch(r"rtb-[0-9a-f]+", table):
            raise ValueError(f"expected IDs such as rtb-0a1b2c3d, got {table[:40]!r}")


@frozen(kw_only=True)
class HetznerConfig:
    """The announcer `hetzner` assigns a Floating IP or an alias IP of Hetzner Cloud to the holder.

    List it after `address` in `announce`, instead of `arp`. It finds this server and the kind of each address by
    itself. It has not run against the real service.
    """

    token_file: Path
    """The file with an API token of the project. The token needs the permission "Read & Write". kubevip reads the file
    before each use, so a new token needs no restart.
    """
    endpoint: str = field(default="https://api.hetzner.cloud/v1", validator=_check_endpoint)
    """The URL of the API."""
    poll: Duration = field(default=Duration(15.0), validator=_check_poll)
    """The time between the requests with which the holders check their addresses, from `1s` to `24h`. All holders share
    this rate, because Hetzner limits the requests of the whole project. A new holder checks more often for a minute.
    """
    standby_poll: Duration = field(default=Duration(30.0), validator=_check_poll)
    """The time between the requests with which the other nodes test their access to the API, from `1s` to `24h`. All
    servers of the project share this rate. The defaults of both keys use a tenth of Hetzner's limit.
    """


@frozen(kw_only=True)
class AwsConfig:
    """The announcer `aws` points a VPC's host routes, or an Elastic IP, at the holder's network interface.

    List it after `address` in `announce`, instead of `arp`. It finds this instance and the kind of each address by
    itself. It needs the extra `aws`, and has not run against the real service.
    """

    region: str = field(validator=_check_region)
    """The region of the nodes, such as `eu-central-1`."""
    credentials_file: Path | None = None
    """A file in the format of `~/.aws/credentials`, whose profile `default` has the access key. Without this key,
    kubevip finds credentials as the AWS CLI does: in the environment, or from the instance's role.
    """
    endpoint: str | None = field(default=None, validator=_check_endpoint)
    """The URL of the EC2 API. The default is `https://ec2.REGION.amazonaws.com`, or the same with the domain of the
    region's partition, such as `amazonaws.com.cn` in China and `amazonaws.eu` in the European Sovereign Cloud.
    """
    route_tables: tuple[str, ...] = field(default=(), validator=_check_route_tables)
    """The IDs of the route tables that kubevip may change. The default is every table of the VPC that has a host route
    to the virtual IP.
    """
    anchors: tuple[IPv4Network, ...] = ()
    """The networks that contain the secondary private addresses with which kubevip may associate Elastic IPs. Such an
    address must not be the source of the default route. The default is every secondary address that has no Elastic IP.
    """
    poll: Duration = field(default=Duration(15.0), validator=_check_poll)
    """How often the holder checks its addresses, from `1s` to `24h`. A new holder checks more often for a minute."""
    standby_poll: Duration = field(default=Duration(30.0), validator=_check_poll)
    """How often each other node tests its access to the API, from `1s` to `24h`."""

    @property
    def url(self) -> str:
        """The URL of the EC2 API."""
        domains = (domain for prefix, domain in _AWS_DOMAINS.items() if self.region.startswith(prefix))
        return self.endpoint or f"https://ec2.{self.region}.{next(domains, 'amazonaws.com')}"


@frozen(kw_only=True)
class HosterConfig:
    """The announcer `hoster` moves an address with two commands of yours, at any hoster that has an API.

    List it after `address` in `announce`, instead of `arp`. Each command runs once for each address, and gets that
    address in the variable `KUBEVIP_ADDRESS`. It has not run against a real hoster.
    """

    is_here: CommandLine = field(validator=_check_command)
    """The command that asks the hoster where the address points. It exits with status 0 for this machine, and with 10
    for any other machine or none. Every other status means that the command has failed.
    """
    move_here: CommandLine = field(validator=_check_command)
    """The command that points the address at this machine, and exits with status 0 when the hoster has done so."""
    timeout: Duration = field(default=Duration(30.0), validator=_check_timeout)
    """How long each command may run before kubevip kills it, from `100ms` to `1h`."""
    environment: Mapping[str, Secret] = field(factory=dict[str, str], validator=_check_environment, repr=False)
    """Environment variables for the commands, such as a token. If a command fails, kubevip shows the last line of its
    output, and hides these values in that line.
    """
    privileged: bool = False
    """If false, the commands run without capabilities, inside the sandbox of kubevip's systemd unit. If true, they run
    like a privileged command of the announcer `exec`.
    """
    anchors: tuple[IPv4Network, ...] = ()
    """For a hoster that translates the virtual IP to a private address of the machine: the networks that contain this
    private address on each node. kubevip translates it back. Only one virtual IP can use the announcer then.
    """
    poll: Duration = field(default=Duration(15.0), validator=_check_poll)
    """How often the holder runs `isHere`, from `1s` to `24h`. A new holder runs it more often for a minute: every tenth
    of this time, but at most every 1.5 s.
    """
    standby_poll: Duration = field(default=Duration(30.0), validator=_check_poll)
    """How often each other node runs `isHere`, from `1s` to `24h`."""

    def __attrs_post_init__(self) -> None:
        for key, words in self.commands.items():
            if not words:
                raise ValueError(f"{key}: expected a program and its arguments")

    @property
    def commands(self) -> Mapping[str, CommandLine]:
        """The commands, by their keys."""
        return {"isHere": self.is_here, "moveHere": self.move_here}


@frozen(kw_only=True)
class ProbeConfig:
    """The announcer `probe` answers the HTTP health check of a managed load balancer with 200 only on the holder.

    List it after `address` in `announce`, instead of `arp`. The path `/ADDRESS` asks about one virtual IP. The path `/`
    asks about all virtual IPs that use this announcer. It has not run against a real cloud's load balancer.
    """

    port: Port = field(default=Port(62500))
    """The port on which every node listens, at all its IPv4 and IPv6 addresses."""


DriverConfig = HetznerConfig | AwsConfig | HosterConfig


def has_anchors(config: DriverConfig) -> bool:
    """Return whether an announcer may have translated addresses."""
    return isinstance(config, AwsConfig) or (isinstance(config, HosterConfig) and bool(config.anchors))
