"""Loads the CA and the client certificate for this node's API server, even if they appear late or are renewed."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from pathlib import Path

from attrs import field, frozen

from kubevip import make_tls_context
from kubevip_control_plane._config import ApiServerConfig
from kubevip_control_plane._tls_files import TlsFiles, list_default_files
from kubevip_keeper.secret_files import read_secret


class CredentialsError(Exception):
    """The files are missing or broken; the message is one line."""


@frozen(kw_only=True)
class Login:
    """The credentials for one request."""

    context: ssl.SSLContext
    token: str = field(default="", repr=False)


def candidates(config: ApiServerConfig) -> tuple[TlsFiles, ...]:
    """Return the files that may be used, best first."""
    if config.ca_file is not None:
        return (TlsFiles(ca=config.ca_file, cert=config.cert_file, key=config.key_file),)
    return list_default_files()


class Credentials:
    """Builds a TLS context from the first candidate that exists, and rebuilds it when one of its files changes.

    This class is not thread-safe.
    """

    def __init__(self, files: Sequence[TlsFiles]) -> None:
        self._files = tuple(files)
        self._made_of: object = None
        self._context: ssl.SSLContext | None = None

    def read(self) -> Login:
        """Return the credentials for one connection. Reads the disk, which may stall: call it from a thread.

        :raises CredentialsError: naming the file and its fault.
        """
        files: TlsFiles | None = None
        try:
            files = self._choose()
            stats = [path.stat() for path in files.paths]
            made_of = [(path, it.st_ino, it.st_mtime_ns) for path, it in zip(files.paths, stats, strict=True)]
            if self._context is None or made_of != self._made_of:
                self._context = _make_context(files)
                self._made_of = made_of
            return Login(context=self._context, token=_read_token(files.token) if files.token is not None else "")
        except OSError as error:  # ssl.SSLError is one, and names no file
            self._context = None
            named = error.filename or ", ".join(map(str, files.paths if files is not None else ()))
            raise CredentialsError(f"{named}: {error.strerror or error}") from error

    def _choose(self) -> TlsFiles:
        """Return the first candidate whose files all exist, or else the first whose CA exists."""
        begun = [it for it in self._files if it.ca.exists()]
        if not begun:
            raise CredentialsError(f"{', '.join(dict.fromkeys(str(it.ca) for it in self._files))}: does not exist yet")
        return next((it for it in begun if all(path.exists() for path in it.paths)), begun[0])


def _read_token(path: Path) -> str:
    token = read_secret(path, all_lines=True).decode(errors="replace")
    if not (token.isascii() and token.isprintable()):
        raise CredentialsError(f"{path}: expected one line of ASCII text")
    return token


def _make_context(files: TlsFiles) -> ssl.SSLContext:
    context = make_tls_context(ca_file=files.ca)
    context.set_alpn_protocols(["http/1.1"])
    if files.cert is not None:
        context.load_cert_chain(files.cert, files.key, password=_no_password)
    return context


def _no_password() -> str:
    """Return an empty password, so that an encrypted key fails instead of making OpenSSL prompt on the terminal."""
    return ""
