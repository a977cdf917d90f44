"""Configuration of the etcd election."""

from __future__ import annotations

from pathlib import Path

from attrs import field, frozen

from kubevip import CaFile, ClientCertificateFile, Duration
from kubevip_election_etcd._client.endpoint import Endpoint, parse_endpoint
from kubevip_election_etcd._election.keys import Keys
from kubevip_election_etcd._election.timing import Timing


def _check_endpoints(_: object, __: object, value: tuple[str, ...] | str) -> None:
    urls = (value,) if isinstance(value, str) else value
    if not urls:
        raise ValueError("expected at least one URL, such as https://192.168.0.81:2379")
    if len({parse_endpoint(url).is_secure for url in urls}) > 1:
        raise ValueError("expected https for all endpoints, or for none")


def _check_ttl(_: object, __: object, value: float) -> None:
    if value < 1 or not float(value).is_integer():
        raise ValueError(f"a lease of etcd counts whole seconds, at least one; got {value:g} s")


def _check_prefix(_: object, __: object, value: str) -> None:
    if not value.startswith("/") or value.endswith("/"):
        raise ValueError(f'expected a path such as /kubevip, got "{value[:80]}"')


@frozen(kw_only=True)
class EtcdConfig:
    """An etcd that elects the holder of each group.

    Nodes that name the same cluster and prefix elect one of themselves.
    """

    endpoints: tuple[str, ...] | str = field(validator=_check_endpoints)
    """URLs of the members of the cluster, https://192.168.0.81:2379; one may stand without a list. The first that works
    is used, so put the nearest one first. Never the virtual IP that this election is about."""
    ca_file: CaFile | None = None
    """The authority that signed the certificates of the endpoints; default: those of the machine."""
    cert_file: ClientCertificateFile | None = None
    """This node's certificate, where etcd asks clients for one."""
    key_file: Path | None = None
    """The private key of `cert_file`."""
    username: str | None = None
    """This node's user name, where etcd asks for users. It has to read and write all keys below `prefix`."""
    password_file: Path | None = None
    """A file whose first line is the user's password."""
    ttl: Duration = field(default=Duration(5.0), validator=_check_ttl)
    """How long a lost node blocks its successor, in whole seconds. At least four times the election timeout of etcd,
    which is 1 s by default, or the address may go when etcd loses its own leader."""
    prefix: str = field(default="/kubevip", validator=_check_prefix)
    """The prefix of all keys; `etcdctl elect PREFIX/GROUP` shows who holds a group, and takes part."""

    def __attrs_post_init__(self) -> None:
        if (self.cert_file is None) != (self.key_file is None):
            raise ValueError("certFile and keyFile: one is of no use without the other")
        if (self.username is None) != (self.password_file is None):
            raise ValueError("username and passwordFile: one is of no use without the other")
        files = (self.ca_file, self.cert_file)
        if not self.places[0].is_secure and any(files):
            raise ValueError("caFile and certFile are for endpoints with https, and these have http")

    @property
    def places(self) -> tuple[Endpoint, ...]:
        """The parsed endpoints."""
        urls = (self.endpoints,) if isinstance(self.endpoints, str) else self.endpoints
        return tuple(map(parse_endpoint, urls))

    @property
    def timing(self) -> Timing:
        """The time spans."""
        return Timing(ttl_seconds=int(self.ttl))

    @property
    def keys(self) -> Keys:
        """The names of the keys."""
        return Keys(prefix=self.prefix)
