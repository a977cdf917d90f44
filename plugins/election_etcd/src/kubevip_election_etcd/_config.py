"""The configuration of the etcd election, which chooses the node that holds each group of virtual IPs.

The docstrings of `EtcdConfig` and its fields appear in the reference manual.
"""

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
        raise ValueError(f"an etcd lease lasts whole seconds, at least one; got {value:g} s")


def _check_prefix(_: object, __: object, value: str) -> None:
    if not value.startswith("/") or value.endswith("/"):
        raise ValueError(f'expected a path such as /kubevip, got "{value[:80]}"')


@frozen(kw_only=True)
class EtcdConfig:
    """The election `etcd` uses an etcd cluster to choose the holder of each group.

    This election needs etcd 3.4 or later, which may run on the nodes or on other machines. All nodes that use the same
    etcd cluster and the same `prefix` take part. kubevip reads the certificate and password files again for every new
    connection.
    """

    endpoints: tuple[str, ...] | str = field(validator=_check_endpoints)
    """The URLs of the etcd members, such as `https://192.168.0.81:2379`. Give a list, or a single URL. Either all URLs
    use `https`, or none does. Put the nearest endpoint first, because kubevip moves on to the next endpoint only when
    the current one stops responding. Never use a virtual IP that this election manages, because the nodes have to reach
    etcd while that address is down.
    """
    ca_file: CaFile | None = None
    """A PEM file with the CA that signed the certificates of the `https` endpoints. The default is the CAs that this
    machine trusts.
    """
    cert_file: ClientCertificateFile | None = None
    """This node's client certificate, if etcd asks for one. `certFile` needs `keyFile`."""
    key_file: Path | None = None
    """The private key of the client certificate in `certFile`."""
    username: str | None = None
    """The etcd user that this node logs in as, if etcd has authentication turned on. The user needs permission to read
    and write all keys below `prefix`. `username` needs `passwordFile`.
    """
    password_file: Path | None = None
    """A file whose first line is the password of the etcd user in `username`."""
    ttl: Duration = field(default=Duration(5.0), validator=_check_ttl)
    """How long the other nodes wait before they replace a lost holder, in whole seconds. This is the time to live (TTL)
    of the holder's lease in etcd. Use at least four times etcd's election timeout, which is 1 second by default. With a
    shorter TTL, the lease may run out while etcd elects a new leader of its own, and the virtual IP then goes down. If
    the TTL is below etcd's own minimum, kubevip reports an error that says which value to set.
    """
    prefix: str = field(default="/kubevip", validator=_check_prefix, metadata={"is_compared": True})
    """The prefix of all keys that kubevip writes to etcd. The prefix begins with a slash, and does not end with one.
    Installations that share an etcd cluster each need their own prefix.
    """

    def __attrs_post_init__(self) -> None:
        if (self.cert_file is None) != (self.key_file is None):
            raise ValueError("certFile and keyFile: set both or neither")
        if (self.username is None) != (self.password_file is None):
            raise ValueError("username and passwordFile: set both or neither")
        files = (self.ca_file, self.cert_file)
        if not self.parsed_endpoints[0].is_secure and any(files):
            raise ValueError("caFile and certFile are for endpoints with https, and these have http")

    @property
    def parsed_endpoints(self) -> tuple[Endpoint, ...]:
        """The parsed endpoints."""
        urls = (self.endpoints,) if isinstance(self.endpoints, str) else self.endpoints
        return tuple(map(parse_endpoint, urls))

    @property
    def timing(self) -> Timing:
        """The renewal interval and the timeouts that follow from `ttl`."""
        return Timing(ttl_seconds=int(self.ttl))

    @property
    def keys(self) -> Keys:
        """The layout of the etcd keys below `prefix`."""
        return Keys(prefix=self.prefix)
