"""Reads and validates the files that load balancers need, mostly certificates, and passes them to OpenSSL.

The control process reads the files, and sends their content to the worker processes that relay the traffic. The last
valid content therefore survives a worker's crash, and a standby node has it before a failover. Workers import this
module, so it uses no third-party package.
"""

from __future__ import annotations

import os
import stat
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, NamedTuple

from kubevip_keeper.memory import open_memory
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY, make_tls_context

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping, Sequence
    from ssl import SSLContext

    #: Contexts to use again, because making one takes as long as loading a certificate. There is one for each key type,
    #: because OpenSSL would compare a key of another type with an earlier certificate.
    _Contexts = dict[bytes, SSLContext]

__all__ = ["DIRECTORY", "PLAIN", "Contents", "PemError", "PemFiles", "key_of", "opened", "read_pem", "read_text"]

#: Files that are validated together: a CA file, or a certificate file and its key file (which may be the same). It may
#: also be one of the two markers below, followed by a path.
PemFiles = tuple[str, ...]

#: Markers for `PemFiles`. DIRECTORY marks a directory of certificates, whose texts alternate between a certificate and
#: its key. PLAIN marks a file that is not PEM.
DIRECTORY = "folder:"
PLAIN = "plain:"

#: This marker and a cipher list come before the files of server certificates that have to suit that list.
_CIPHERS = "ciphers:"

#: Stands for the automatic certificates in the state directory. Its texts are like those of a DIRECTORY, but there may
#: be none.
AUTOMATIC: PemFiles = ("automatic certificates",)

#: The name in `Host.shared` under which an agent offers a self-signed certificate without a DNS name, and its key, as
#: `pem`. It stands in for the automatic certificates while there is none, because a CA may be redirected to HTTPS.
SHARED_SELF_SIGNED = "self-signed certificate"

#: The file in the state directory that has the answer to the current HTTP-01 challenge, while there is one.
CHALLENGE_FILE = f"{AUTOMATIC_DIRECTORY}/acme/challenge"

#: The texts of usable files, by `key_of`.
Contents = dict[str, list[str]]

#: The longest file. All CAs that a distribution trusts take a quarter of this.
MAX_BYTES = 1 << 20

#: The limits of one directory. Each worker keeps all its texts and names in memory.
MAX_CERTIFICATES = 20_000
MAX_DIRECTORY_BYTES = 128 << 20
MAX_NAMES = 200_000

#: The first read of a directory validates only this many certificates, because 10,000 would delay a start by 20 s.
MAX_VALIDATED_AT_START = 200

#: The hashes of the texts that OpenSSL has accepted. That takes a millisecond each, and every reload asks again.
_accepted: set[bytes] = set()
_MAX_ACCEPTED = 5 * MAX_CERTIFICATES


class PemError(OSError):
    """A file is readable but invalid. `filename` names the file, and `strerror` says what is wrong."""

    def __init__(self, reason: str, file: str) -> None:
        super().__init__(None, reason, file)


def key_of(files: Sequence[str]) -> str:
    """Return the key of `files` in `Contents`."""
    return "\0".join(files)


def with_ciphers(files: Sequence[str], ciphers: str | None) -> PemFiles:
    """Return the `PemFiles` for the certificates of a server with these ciphers, whose level may refuse a key."""
    return (_CIPHERS, ciphers, *files) if ciphers and "@SECLEVEL" in ciphers else tuple(files)


def split_ciphers(files: Sequence[str]) -> tuple[PemFiles, str | None]:
    """Return the arguments of `with_ciphers`."""
    return (tuple(files[2:]), files[1]) if files[0] == _CIPHERS else (tuple(files), None)


def stamp_file(file: str) -> tuple[int, ...]:
    """Return a value that changes with the content or the permissions of a file."""
    try:
        status = os.stat(file)
    except OSError:
        return ()
    return status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def read_text(file: str) -> str:
    """Return the bytes of a small file as Latin-1; never waits for the writer of a pipe.

    :raises OSError: naming the file.
    """
    with open(file, "rb", opener=lambda path, flags: os.open(path, flags | os.O_NONBLOCK)) as source:
        if not stat.S_ISREG(os.fstat(source.fileno()).st_mode):
            raise PemError("it is not a regular file", file)
        data = source.read(MAX_BYTES + 1)
    if len(data) > MAX_BYTES:
        raise PemError(f"it is longer than {MAX_BYTES >> 20} MiB", file)
    return data.decode("latin-1")


def read_pem(files: Sequence[str]) -> list[str]:
    """Return the texts of `files`, after OpenSSL has accepted them. Blocks.

    :raises OSError: naming the file that cannot be used.
    """
    files, ciphers = split_ciphers(files)
    if files[0] == PLAIN:
        return [read_text(files[1])]
    if files[0] == DIRECTORY:
        texts, error = CertificateDirectory(files[1], ciphers).read(stops_at_error=True)
        if error is not None:
            raise error
        return texts

    texts = _read_ascii(files)
    _validate_once(files, texts, ciphers, {})
    return texts


def _read_ascii(files: PemFiles) -> list[str]:
    by_file = {it: read_text(it).encode("ascii", "ignore").decode() for it in set(files)}  # comments have any encoding
    return [by_file[file] for file in files]


def _validate_once(files: PemFiles, texts: list[str], ciphers: str | None, contexts: _Contexts) -> None:
    from hashlib import sha256  # it loads OpenSSL

    digest = sha256(key_of([ciphers or "", *texts]).encode()).digest()
    if digest not in _accepted:
        _validate(files, texts, ciphers, contexts)
        if len(_accepted) >= _MAX_ACCEPTED:
            _accepted.clear()
        _accepted.add(digest)


def _validate(files: PemFiles, texts: list[str], ciphers: str | None, contexts: _Contexts) -> None:
    """Raise `PemError` unless OpenSSL accepts the texts of a CA file, or of a certificate and its key."""
    import ssl  # it takes 6 MB, which a node without TLS saves

    from kubevip_dataplane.server_names import read_identity

    def refuse_password() -> bytes:  # without this OpenSSL would ask on the terminal
        raise PemError("the key is encrypted; store it without a password", files[-1])

    if "CERTIFICATE-----" not in texts[0]:
        raise PemError("it has no certificate in PEM", files[0])
    if len(files) > 1 and "PRIVATE KEY-----" not in texts[1]:
        raise PemError("it has no private key in PEM", files[1])

    key_type = read_identity(texts[0]).key_type
    context = contexts.pop(key_type, None)
    if context is None:
        context = make_tls_context(is_server=True)  # its security level decides which keys are too short
        if ciphers is not None:
            with suppress(ssl.SSLError):  # `kubevip check` reports unknown ciphers
                context.set_ciphers(ciphers)
    try:
        with opened(files, {key_of(files): texts}) as copies:
            if len(copies) == 1:
                context.load_verify_locations(copies[0])
            else:
                context.load_cert_chain(copies[0], copies[1], refuse_password)
    except ssl.SSLError as error:
        if error.reason in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise PemError(f"its key is not that of the certificate in {files[0]}", files[-1]) from error
        reason = error.reason.lower().replace("_", " ") if error.reason else "its PEM is damaged"
        if ciphers is not None and reason.endswith(("too small", "too weak")):
            reason += " for the security level in `ciphers`"
        raise PemError(reason, " or ".join(dict.fromkeys(files))) from error
    if key_type:
        contexts[key_type] = context


def list_directory(directory: str) -> list[PemFiles]:
    """Return the files of each certificate in `directory`, and of its key. Blocks.

    :raises OSError: when the directory cannot be listed.
    """
    names = set(os.listdir(directory))
    found: list[PemFiles] = []
    for name in sorted(it for it in names if it.endswith((".pem", ".crt")) and not it.startswith(".")):
        key = next((it for it in (f"{name}.key", f"{name[:-4]}.key") if it in names), name)
        found.append((os.path.join(directory, name), os.path.join(directory, key)))
    return found


class _Entry(NamedTuple):
    """The last valid content of one certificate in a directory."""

    stamp: object  #: None: the content is not validated yet
    texts: list[str]
    size: int
    name_count: int


class CertificateDirectory:
    """Reads the certificates in a directory. Each further `read` opens only the files that have changed."""

    def __init__(self, path: str, ciphers: str | None = None) -> None:
        self._path = path
        self._ciphers = ciphers
        self._entries: dict[str, _Entry] = {}  # by the file of the certificate
        self._has_read = False
        self._contexts: _Contexts = {}

    @property
    def is_validated(self) -> bool:
        """Whether OpenSSL has accepted all that `read` has returned. If not, the next `read` tests the rest."""
        return all(entry.stamp is not None for entry in self._entries.values())

    def read(self, *, stops_at_error: bool = False, may_be_empty: bool = False) -> tuple[list[str], OSError | None]:
        """Return each usable certificate followed by its key, and the first error. Blocks.

        A file that has become invalid keeps its last valid content, and holds up no other. Past a limit, the files
        that were usable before have priority.
        """
        try:
            listed = list_directory(self._path)
            if not listed and not may_be_empty:
                raise PemError("it has no file *.pem or *.crt", self._path)
        except OSError as unlisted:
            return [text for entry in self._entries.values() for text in entry.texts], unlisted

        failure = self._find_excess(len(listed), 0, 0)
        entries: dict[str, _Entry] = {}
        size = 0
        name_count = 0
        for files in sorted(listed, key=lambda it: it[0] not in self._entries):
            if failure is not None and stops_at_error:
                break
            validates = stops_at_error or self._has_read or len(entries) < MAX_VALIDATED_AT_START
            entry, error = self._read_entry(files, validates=validates)
            failure = failure or error
            if entry is not None:
                size += entry.size
                name_count += entry.name_count
                excess = self._find_excess(len(entries) + 1, size, name_count)
                if excess is not None:
                    failure = excess
                    break
                entries[files[0]] = entry
        self._has_read = True
        self._contexts = {}
        self._entries = {file: entries[file] for file, _ in listed if file in entries}
        return [text for entry in self._entries.values() for text in entry.texts], failure

    def _read_entry(self, files: PemFiles, *, validates: bool) -> tuple[_Entry | None, OSError | None]:
        from kubevip_dataplane.server_names import read_identity

        known = self._entries.get(files[0])
        stamp = [stamp_file(it) for it in dict.fromkeys(files)]  # first, so that a change during the read is seen later
        if known is not None and known.stamp == stamp:
            return known, None
        try:
            texts = _read_ascii(files)
            if validates:
                _validate_once(files, texts, self._ciphers, self._contexts)
        except OSError as error:
            last_valid = None if known is None or known.stamp is None else known
            return last_valid, PemError(str(error.strerror), error.filename or files[0])
        if known is not None and known.texts == texts:
            texts = known.texts  # saves a copy in memory
        size = sum(map(len, set(texts)))
        if not validates:
            return _Entry(None, texts, size, 0), None
        return _Entry(stamp, texts, size, len(read_identity(texts[0]).names)), None

    def _find_excess(self, count: int, size: int, name_count: int) -> OSError | None:
        if count > MAX_CERTIFICATES:
            return PemError(f"it has more than {MAX_CERTIFICATES:,} certificates", self._path)
        if size > MAX_DIRECTORY_BYTES:
            return PemError(f"its certificates and keys take more than {MAX_DIRECTORY_BYTES >> 20} MiB", self._path)
        if name_count > MAX_NAMES:
            return PemError(f"its certificates have more than {MAX_NAMES:,} names", self._path)
        return None


def pair_up(texts: Sequence[str]) -> list[tuple[str, ...]]:
    """Return each certificate of a directory together with its key."""
    return [tuple(texts[start : start + 2]) for start in range(0, len(texts), 2)]


@contextmanager
def opened(files: Sequence[str], contents: Mapping[str, Sequence[str]] | None) -> Generator[Sequence[str]]:
    """Yield paths of in-memory copies of `files`, because OpenSSL reads keys only from files.

    :param contents: None: the caller has none, and `files` themselves are yielded.
    :raises OSError: when `contents` lacks the files, because they never were usable.
    """
    if contents is None:
        yield files
        return
    texts = contents.get(key_of(files))
    if texts is None:
        raise PemError(f"{files[0]} cannot be used", files[0])
    with ExitStack() as stack:
        paths: list[str] = []
        for text in texts:
            copy = stack.enter_context(open(open_memory(), "w", encoding="ascii"))
            copy.write(text)
            copy.flush()
            paths.append(f"/proc/self/fd/{copy.fileno()}")
        yield paths
