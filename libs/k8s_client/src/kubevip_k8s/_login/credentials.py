"""Reads the credentials for the Kubernetes API server, from a kubeconfig or from the Pod's service account.

The HTTP client calls `read_credentials` at its start and whenever the credentials may have changed. An `Access` says
where to look. A `Login` is the parsed context of a kubeconfig, which may still refer to other files. This module reads
those files, and chooses the HTTP proxy from the environment.
"""

from __future__ import annotations

import logging
import os
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING

from anyio import to_thread
from attrs import evolve

from kubevip_k8s._access import KUBECONFIG, Access, Credentials
from kubevip_k8s._errors import NoAccess
from kubevip_k8s._login.kubeconfig import Login, disk, read_login
from kubevip_k8s._login.tls import tls_context
from kubevip_keeper.secret_files import read_secret
from kubevip_netfilter.http_proxy import is_this_machine, proxy_for

if TYPE_CHECKING:
    import ssl
    from collections.abc import Mapping, Sequence

logger = logging.getLogger("kubevip.k8s")

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_HOST = "KUBERNETES_SERVICE_HOST"
_PORT = "KUBERNETES_SERVICE_PORT"

_NO_TOKEN = "does the Pod mount it (automountServiceAccountToken)? Or name a file with `kubeconfig` or --kubeconfig"
_NO_POD = f"this is no Pod ({_HOST} or {_PORT} is not set)"
_NO_POD_REMEDY = "name a file of kubectl's format with `kubeconfig` or --kubeconfig, or run it in a Pod"


async def read_credentials(access: Access, refused: str | None = None) -> tuple[Credentials, ssl.SSLContext]:
    """Return the credentials of `access` as they are now, and the TLS context that goes with them.

    Where it names no file, KUBECONFIG may name one or several, as for kubectl; else the Pod's service account is read.

    :param refused: the authorization that a server refused just now: its token is renewed even before its end.
    :raises NoAccess: a file is missing or broken, or the command that gives a token failed; says which.
    """
    files = find_kubeconfigs(access)
    try:
        if not files:
            credentials = await to_thread.run_sync(_of_service_account, access, limiter=disk)
        else:
            login, renew_at = await read_login(files, access.context, refused)
            credentials = await to_thread.run_sync(_of_login, login, files, access, limiter=disk)
            credentials = evolve(credentials, renew_at=renew_at)
        credentials = _without_clear_secrets(credentials)
        return credentials, await to_thread.run_sync(tls_context, credentials, limiter=disk)
    except (OSError, ValueError) as error:
        shown = evolve(access, kubeconfig=Path(":".join(map(str, files)))) if files else access
        raise NoAccess(f"{shown}: {_describe(error, access, files)}") from error


def find_kubeconfigs(access: Access) -> tuple[Path, ...]:
    """Return the files to read together, none for the service account."""
    if access.kubeconfig is not None:
        return (access.kubeconfig,)
    return tuple(Path(name).expanduser() for name in os.environ.get(KUBECONFIG, "").split(":") if name)


def _of_login(login: Login, files: Sequence[Path], access: Access) -> Credentials:
    """Read the files that a kubeconfig names: they change more often, and need no child process."""
    token_file = Path(login.token_file) if login.token_file else None
    authorization = _bearer(token_file) if token_file is not None else login.authorization or None
    server = (access.server or login.server).rstrip("/")
    if server.startswith("https:") and authorization is None and not login.certificate:
        raise ValueError("it gives neither a token nor a client certificate")
    named = (*(pem.get("file") for pem in (login.authority, login.certificate, login.key)), login.token_file)
    return Credentials(
        server=server,
        authorization=authorization,
        token_file=token_file,
        tls_server_name=access.tls_server_name or login.tls_server_name or None,
        authority=_text(login.authority),
        trust=_trust(login),
        certificate=_text(login.certificate),
        key=_text(login.key),
        is_verified=login.is_verified,
        proxy=login.proxy or proxy_for(server, os.environ),
        headers=tuple((name, value) for name, value in login.headers),
        files=(*files, *(Path(name) for name in named if name)),
    )


def _without_clear_secrets(credentials: Credentials) -> Credentials:
    """Drop a token that plain http would carry to another machine, as kubectl does."""
    if credentials.authorization is None or credentials.server.lower().startswith("https:"):
        return credentials
    if all(map(is_this_machine, filter(None, (credentials.server, credentials.proxy)))):
        return credentials
    _warn_of_plain_http(credentials.server)
    return evolve(credentials, authorization=None, token_file=None)


@cache
def _warn_of_plain_http(server: str) -> None:
    logger.warning("no token is sent to %s, since plain http would show it to the network; use https://", server)


def _of_service_account(access: Access) -> Credentials:
    """Read the service account that Kubernetes mounts into a Pod."""
    host = os.environ.get(_HOST, "")
    port = os.environ.get(_PORT, "")
    if not host or not port:
        raise ValueError(_NO_POD if access.is_optional else f"{_NO_POD}: {_NO_POD_REMEDY}")
    token = SERVICE_ACCOUNT / "token"
    authority = SERVICE_ACCOUNT / "ca.crt"
    server = access.server or f"https://{f'[{host}]' if ':' in host else host}:{port}"
    return Credentials(
        server=server.rstrip("/"),
        authorization=_bearer(token),
        token_file=token,
        tls_server_name=access.tls_server_name,
        authority=_text({"file": str(authority)}),
        trust=str(authority),
        proxy=proxy_for(server, os.environ),
        files=(token, authority),
    )


def _bearer(token_file: Path) -> str:
    token = read_secret(token_file, all_lines=True).decode("ascii")
    if not token:
        raise ValueError(f"{token_file}: the file is empty")
    return f"Bearer {token}"


def _text(pem: Mapping[str, str]) -> str:
    """Return the text of a certificate or key; a comment in it may be in any language."""
    return Path(pem["file"]).read_text(encoding="ascii", errors="ignore") if "file" in pem else pem.get("text", "")


def _trust(login: Login) -> str:
    """Describe the origin of the CA that has to have signed the server's certificate."""
    if "file" in login.authority:
        return f"{login.authority['file']}, which {login.file} names (certificate-authority)"
    if login.authority:
        return f"{login.file} (certificate-authority-data)"
    return f"this system, as {login.file} names none (certificate-authority)"


def _describe(error: Exception, access: Access, files: Sequence[Path]) -> str:
    """Describe an error in one line. Leave out the remedy if `access` is only one of several alternatives."""
    if not files and isinstance(error, OSError):
        return "there is no token" if access.is_optional else f"{error.filename}: {error.strerror}; {_NO_TOKEN}"
    if isinstance(error, FileNotFoundError) and error.filename in (None, *map(str, files)):
        what = "no such file" if len(files) == 1 else "none of these files exists"
        if access.is_optional:
            return what
        return f"{what} yet; make one, or name another with `kubeconfig` or --kubeconfig"
    if isinstance(error, OSError) and error.strerror:
        is_other = error.filename and error.filename not in map(str, files)  # the message names the kubeconfigs already
        return f"{error.filename}: {error.strerror}" if is_other else error.strerror
    return " ".join(str(error).split()) or type(error).__name__
