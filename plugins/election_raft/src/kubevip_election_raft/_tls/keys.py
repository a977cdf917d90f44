"""Loads and validates the certificates of a member, which are three PEM files in one directory.

The files are named as in a Kubernetes TLS Secret. `ca.crt` has one or more CAs, and no other CA is trusted. `tls.crt`
has this member's certificate, and any intermediate CAs. `tls.key` has the private key. The certificate must contain the
member's node name as a DNS name.

Before the files are used, they must pass a handshake between a client and a server that both use them.
"""

from __future__ import annotations

import json
import os
import re
import ssl
import stat
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from pathlib import Path
from typing import NoReturn

from attrs import field, frozen

from kubevip.errors import ElectionError
from kubevip.status import part
from kubevip_election_raft._tls.channel import ChannelError, ExpiredError, TlsChannel, WrongCaError

CA_FILE = "ca.crt"
CERTIFICATE_FILE = "tls.crt"
KEY_FILE = "tls.key"
FILES = (CA_FILE, CERTIFICATE_FILE, KEY_FILE)

#: The key that signs certificates. Its owner can vote as any member, so it does not belong here.
CA_KEY_FILE = "ca.key"

#: A file next to derived certificates. It records the shared key that they come from, and the name of their CA.
MADE_BY = "made-by.json"

#: A file in which the observer `cluster` lists the machines that `kubevip leave --lost` has removed.
REMOVED_FILE = "removed.json"

#: During a change of the shared key, a subdirectory with the certificates of the old key.
PREVIOUS = "previous"

#: The size limit of each file, which leaves room for hundreds of certificates.
LARGEST_FILE_BYTES = 256 * 1024

_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class KeysError(ElectionError):
    """The key files cannot be used by a member; the message names the file and the remedy."""


class WrongKeysError(KeysError):
    """The member needs other key files. The caller adds where to get them, which depends on the kind of cluster."""


class NoKeysError(KeysError):
    """There are no keys."""


class HiddenKeysError(KeysError):
    """This user may not read the certificates, if there are any."""


@frozen(kw_only=True, eq=False)
class Keys:
    """Validated certificates, with the TLS contexts made from them.

    `names` are the DNS names in the certificate. `valid_until` is None if it never expires. `certificate` and `trusted`
    are the contents of tls.crt and ca.crt.
    """

    directory: Path
    names: tuple[str, ...]
    valid_until: datetime | None
    certificate: str
    trusted: str
    server: ssl.SSLContext = field(repr=False)
    client: ssl.SSLContext = field(repr=False)

    @property
    def warnings(self) -> tuple[str, ...]:
        """Problems that need a remedy, though the keys work for now."""
        path = self.directory / CA_KEY_FILE
        return (
            (f"{path}: anybody who reads it can vote as any member; do not keep it on a member",)
            if path.exists()
            else ()
        )


def load_keys(directory: Path, name: str | None, *, also_trusted: str = "", uid: int | None = None) -> Keys:
    """Return the keys of the member called `name`, or of any member if `name` is None. Reads files, so it may block.

    :param also_trusted: further CAs, PEM.
    :param uid: the user who will use the keys; by default, that of this process.
    :raises NoKeysError: when there are none.
    :raises KeysError: when they cannot be used, or others than root and that user can read or replace them.
    """
    try:
        missing = [file for file in FILES if not (directory / file).exists()]
    except PermissionError:
        raise HiddenKeysError(f"{directory}: this user may not see the keys") from None
    if len(missing) == len(FILES):
        raise NoKeysError(f"{directory}: there are no keys ({', '.join(FILES)})")
    if missing:
        raise WrongKeysError(f"{directory / missing[0]}: the file is missing")
    try:
        for file in FILES:
            _validate_file(directory / file, os.geteuid() if uid is None else uid)
        server = _context(directory, is_server=True)
        client = _context(directory, is_server=False)
        certificate = (directory / CERTIFICATE_FILE).read_text()
        trusted = (directory / CA_FILE).read_text()
    except PermissionError as error:
        raise HiddenKeysError(f"{error.filename or directory}: this user may not read it") from None
    except OSError as error:
        raise KeysError(f"{error.filename or directory}: {error.strerror}") from None
    own = _introduce(directory, server, client)
    if also_trusted:
        server.load_verify_locations(cadata=also_trusted)
        client.load_verify_locations(cadata=also_trusted)
    if name is not None and name not in (own.peer_names or ()):
        names = ", ".join(own.peer_names or ()) or "nobody"
        raise WrongKeysError(f"{directory / CERTIFICATE_FILE}: it is the certificate of {names}, and this is {name}")
    return Keys(
        directory=directory,
        names=own.peer_names or (),
        valid_until=_moment(own.valid_until),
        certificate=certificate,
        trusted=trusted,
        server=server,
        client=client,
    )


def load_removed(directory: Path) -> frozenset[str]:
    """Return the names whose certificates are refused; none if `REMOVED_FILE` is missing or damaged. May block."""
    try:
        entries = part({"": json.loads((directory / REMOVED_FILE).read_bytes())}, "")
    except OSError, ValueError:
        return frozenset()
    return frozenset(name for name in entries if part(entries, name).get("is_removed") is True)


def fingerprints(pem: str) -> list[str]:
    """Return the SHA-256 fingerprints of the certificates in a text, in order, in hexadecimal digits.

    :raises KeysError: when one of them is damaged.
    """
    try:
        return [sha256(ssl.PEM_cert_to_DER_cert(text)).hexdigest() for text in _CERTIFICATE.findall(pem)]
    except ValueError:
        raise KeysError("a certificate is damaged") from None


def stat_signature(directory: Path) -> tuple[object, ...]:
    """Return a value that changes when the key files do; cheap, and never raises."""
    stamps: list[object] = []
    for file in FILES:
        try:
            found = (directory / file).stat()
        except OSError as error:
            stamps.append(error.errno)
        else:
            stamps.append((found.st_ino, found.st_size, found.st_mtime_ns, found.st_mode, found.st_uid))
    return tuple(stamps)


def _validate_file(path: Path, uid: int) -> None:
    found = path.stat()
    if not stat.S_ISREG(found.st_mode) or found.st_size > LARGEST_FILE_BYTES:
        raise KeysError(f"{path}: this is not a regular file, or is too large for a key")
    if found.st_uid not in (0, uid):
        raise KeysError(f"{path}: user {found.st_uid} owns it and can replace it: chown {uid} {path}")
    mode = stat.S_IMODE(found.st_mode)
    if path.name == KEY_FILE and mode & 0o077:
        raise KeysError(f"{path}: others can read it (mode {mode:04o}): chmod 600 {path}, and renew it if they did")
    if mode & 0o022:
        raise KeysError(f"{path}: others can replace it (mode {mode:04o}): chmod 644 {path}")


def _context(directory: Path, *, is_server: bool) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False  # the callers compare the names in the certificate with the expected node name
    context.verify_mode = ssl.CERT_REQUIRED
    if is_server:
        context.num_tickets = 0  # connections are long-lived, so sessions are never resumed
    try:
        context.load_verify_locations(cadata=(directory / CA_FILE).read_text("ascii"))
    except ssl.SSLError, ValueError:  # ValueError: not ASCII, or empty
        raise WrongKeysError(f"{directory / CA_FILE}: there is no certificate of a CA in it that can be read") from None
    try:
        context.load_cert_chain(directory / CERTIFICATE_FILE, directory / KEY_FILE, password=_refuse_to_ask)
    except ssl.SSLError as error:
        if error.reason == "KEY_VALUES_MISMATCH":
            raise WrongKeysError(f"{directory}: {KEY_FILE} does not belong to {CERTIFICATE_FILE}") from None
        raise WrongKeysError(f"{directory}: {CERTIFICATE_FILE} or {KEY_FILE} cannot be read as PEM") from None
    return context


def _refuse_to_ask() -> NoReturn:
    raise KeysError("the key is encrypted, and the daemon cannot ask for a password: decrypt it")


def _introduce(directory: Path, server: ssl.SSLContext, client: ssl.SSLContext) -> TlsChannel:
    """Test the files with a handshake between both contexts. Return the client side, which has seen the certificate."""
    serving = TlsChannel(server, is_server=True)
    asking = TlsChannel(client, is_server=False)
    try:
        has_met = False
        data = b""
        while not has_met:
            has_met = asking.shake(data)
            serving.shake(asking.outgoing())
            data = serving.outgoing()
    except ChannelError as error:
        raise WrongKeysError(
            f"{directory / CERTIFICATE_FILE}: no peer would accept it: {_OWN_PROBLEMS.get(type(error), error)}"
        ) from None
    return asking


_OWN_PROBLEMS: dict[type[ChannelError], str] = {
    WrongCaError: f"no CA in {CA_FILE} has signed it for both client and server authentication",
    ExpiredError: "it has expired; renew it, for example with `kubevip raft keys renew`",
}


def _moment(text: str) -> datetime | None:
    """Parse the expiry date of a certificate. Return None for the year 9999, which means never (RFC 5280 4.1.2.5)."""
    moment = _EPOCH + timedelta(seconds=ssl.cert_time_to_seconds(text))  # may not fit into a 32-bit time_t
    return None if moment.year == datetime.max.year else moment
