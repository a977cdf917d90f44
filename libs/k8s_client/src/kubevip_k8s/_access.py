"""A way to the API, and the credentials that result from it."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Protocol, runtime_checkable

from attrs import field, frozen

#: The variable that names a kubeconfig where the configuration does not.
KUBECONFIG = "KUBECONFIG"


@frozen(kw_only=True)
class Access:
    """A way to the API.

    `kubeconfig` is a file of kubectl's format and `context` one of its contexts (None: its current one); without a file
    KUBECONFIG names it, or the credentials are those that Kubernetes gives to a Pod. `server`
    ("https://127.0.0.1:6443") and `tls_server_name` take the place of what the file says: the address in it may be the
    virtual IP itself. `is_optional`: this is one way of several, most of which are absent, so its absence is logged at
    DEBUG only.
    """

    kubeconfig: Path | None = None
    context: str | None = None
    server: str | None = None
    tls_server_name: str | None = None
    is_optional: bool = False

    def __str__(self) -> str:
        """Show as "/etc/kubernetes/admin.conf at https://127.0.0.1:6443" or "the Pod's service account"."""
        where = str(self.kubeconfig) if self.kubeconfig is not None else "the Pod's service account"
        return f"{where} at {self.server}" if self.server else where


@frozen(kw_only=True)
class Credentials:
    """The credentials that an `Access` gives at a moment. Its representation shows no secret.

    `trust` names the origin of `authority`, for error messages. `authorization` is the header's value; where it was
    read from a `token_file`, that file has the newest. `headers` go with each request as well: in whose name it is made
    (`as` of a kubeconfig). `authority`, `certificate` and `key` are PEM, "" where there is none. Everything is to be
    read again when one of the `files` changes, and at the time `renew_at`, if there is one.
    """

    server: str
    authorization: str | None = field(default=None, repr=False)
    token_file: Path | None = None
    tls_server_name: str | None = None
    authority: str = field(default="", repr=False)
    trust: str = "this system"
    certificate: str = field(default="", repr=False)
    key: str = field(default="", repr=False)
    is_verified: bool = True
    proxy: str | None = field(default=None, repr=False)
    headers: tuple[tuple[str, str], ...] = ()
    files: tuple[Path, ...] = ()
    renew_at: datetime | None = field(default=None, eq=False)


@runtime_checkable
class SupportsCredentials(Protocol):
    """An `Api` that exposes its credentials."""

    @property
    def credentials(self) -> Credentials | None:
        """The credentials in use now; None before they were read."""
        ...
