"""Describes how to reach the Kubernetes API server.

A plugin builds an `Access` from its configuration and passes it to `open_api`. The client then reads the kubeconfig or
the service account that the `Access` names, and gets `Credentials`. It reads them again whenever they are rotated.
"""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Protocol, runtime_checkable

from attrs import field, frozen

#: The variable that names a kubeconfig where the configuration does not.
KUBECONFIG = "KUBECONFIG"


@frozen(kw_only=True)
class Access:
    """How to reach the API server.

    `kubeconfig` is a file in kubectl's format, and `context` is one of its contexts (None: the current context).
    Without a file, KUBECONFIG names the file, or else the Pod's service account is used. `server`
    ("https://127.0.0.1:6443") and `tls_server_name` override the file, because the file may name the virtual IP itself.
    `is_optional` marks one of several alternatives, most of which are missing; its absence is logged only at DEBUG.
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
    """The credentials that an `Access` provides at one moment. `repr` shows no secret.

    `authority` (the CA), `certificate` and `key` are PEM, or "" if absent. `trust` names where the CA came from, for
    error messages. `authorization` is the value of the Authorization header. If it came from a `token_file`, that file
    has the newest token. `headers` are impersonation headers (`as` in a kubeconfig) for every request. The credentials
    must be read again when one of the `files` changes, and at `renew_at` if that is set.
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
