"""The credentials with which this node and etcd authenticate each other.

The files are read again for each connection, because they may have been rotated.
"""

from __future__ import annotations

import ssl
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from attrs import frozen

from kubevip import make_tls_context
from kubevip_election_etcd._client.errors import EtcdError
from kubevip_keeper.secret_files import read_secret


@frozen(kw_only=True)
class Credentials:
    """TLS files and the etcd user, all optional. Without `ca_file`, the system's CAs are trusted."""

    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None
    username: str = ""
    password_file: Path | None = None

    def context(self) -> ssl.SSLContext:
        """Return the TLS context for a new connection.

        :raises EtcdError: a file is unreadable or invalid. The message names the file.
        """
        if self.ca_file is None:
            context = make_tls_context()
        else:
            with _naming_file("caFile", self.ca_file):
                context = make_tls_context(ca_file=self.ca_file)
        context.set_alpn_protocols(["h2"])
        if self.cert_file is not None:
            with _naming_file("certFile and keyFile", self.cert_file):
                context.load_cert_chain(self.cert_file, self.key_file, password="")  # never prompt for a passphrase
        return context

    def password(self, *, with_mark: bool = False) -> str:
        """Return the first line of the password file.

        :param with_mark: keep the file's byte-order mark, if it has one.
        :raises EtcdError: the file cannot be read.
        """
        if self.password_file is None:
            return ""
        with _naming_file("passwordFile", self.password_file):
            secret = read_secret(self.password_file, keeps_spaces=True, keeps_mark=with_mark)
            return secret.decode(errors="replace" if with_mark else "strict")  # the mark may be that of UTF-16


@contextmanager
def _naming_file(key: str, path: Path) -> Generator[None]:
    """Convert a file error into an `EtcdError` that names the file and its configuration key."""
    try:
        yield
    except ssl.SSLError as error:
        what = (error.reason or str(error)).lower().replace("_", " ")
        raise EtcdError(f"{key}: {path} cannot be used: {what}") from error
    except OSError as error:
        raise EtcdError(f"{key}: {error.filename or path}: {error.strerror or error}") from error
    except ValueError as error:
        raise EtcdError(f"{key}: {path} is not a text file") from error
