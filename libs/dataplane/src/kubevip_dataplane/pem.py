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
    from collections.abc import Generator, Iterable, Mapping, Sequence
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

#: One read of a directory validates this many changed files, and as many that it has put off. All files of a proxy wait
#: for that read, and 10,000 certificates would take 20 s.
MAX_VALIDATED_PER_READ = 200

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
    """What is known about one certificate in a directory."""

    stamp: object = None  #: of its files at the last read; None: read them again
    texts: tuple[str, ...] = ()  #: the last valid content, if there was one
    name_count: int = 0
    is_validated: bool = True  #: False: `texts` are served on trust, so that a start is quick
    error: OSError | None = None
    claimed_names: Sequence[str] = ()  #: the names in an invalid file, as far as they can be read


class CertificateDirectory:
    """Reads the certificates in a directory. Each further `read` opens only the files that have changed.

    :param inherited: the texts that the previous version of kubevip had. They count as those of deleted files.
    """

    def __init__(self, path: str, ciphers: str | None = None, inherited: Sequence[str] = ()) -> None:
        self.is_validated = False
        """Whether the last `read` has tested all files. If not, the next one goes on."""
        self._path = path
        self._ciphers = ciphers
        self._entries: dict[str, _Entry] = {}  # by the file of the certificate
        self._stand_ins = pair_up(inherited)  # deleted certificates whose successors are not usable yet
        self._trusts_files = not inherited  # until the end of the first read
        self._contexts: _Contexts = {}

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
            return self._list_texts(), unlisted

        before = [it.texts for it in self._entries.values() if it.texts and it.is_validated]
        entries, failure = self._read_entries(listed, stops_at_error=stops_at_error)
        self._entries = {file: entries[file] for file, _ in listed if file in entries}
        self._stand_ins = self._choose_stand_ins([*before, *self._stand_ins])
        self._trusts_files = False
        self._contexts = {}
        return self._list_texts(), failure

    def _list_texts(self) -> list[str]:
        pairs = (*(it.texts for it in self._entries.values()), *self._stand_ins)
        return [text for pair in pairs for text in pair]

    def _read_entries(
        self, listed: Sequence[PemFiles], *, stops_at_error: bool
    ) -> tuple[dict[str, _Entry], OSError | None]:
        failure = self._find_excess(len(listed), 0, 0)
        entries: dict[str, _Entry] = {}
        size = 0
        name_count = 0
        validated = {True: 0, False: 0}  # by whether the file has changed
        self.is_validated = True
        for files in sorted(listed, key=lambda it: it[0] not in self._entries):
            if failure is not None and stops_at_error:
                break
            entry = self._entries.get(files[0], _Entry())
            stamp = [stamp_file(it) for it in dict.fromkeys(files)]  # first, so that a change during the read is seen
            has_changed = stamp != entry.stamp
            if has_changed or not entry.is_validated:
                if stops_at_error or validated[has_changed] < MAX_VALIDATED_PER_READ:
                    entry = self._read_entry(files, stamp, entry)
                    validated[has_changed] += entry.error is None
                else:
                    self.is_validated = False
                    entry = _read_on_trust(files, stamp) if self._trusts_files else entry
            failure = failure or entry.error
            size += sum(map(len, set(entry.texts)))
            name_count += entry.name_count
            excess = self._find_excess(len(entries) + 1, size, name_count)
            if excess is not None:
                return entries, excess
            entries[files[0]] = entry
        return entries, failure

    def _read_entry(self, files: PemFiles, stamp: object, known: _Entry) -> _Entry:
        from kubevip_dataplane.server_names import read_identity

        texts = ["", ""]
        try:
            texts = _read_ascii(files)
            _validate_once(files, texts, self._ciphers, self._contexts)
        except OSError as error:
            last_valid = known if known.is_validated else _Entry()
            return last_valid._replace(
                stamp=stamp if isinstance(error, PemError) else None,  # any other error may be temporary
                error=PemError(str(error.strerror), error.filename or files[0]),
                claimed_names=read_identity(texts[0]).names,
            )
        pair = known.texts if known.texts == tuple(texts) else tuple(texts)  # saves a copy in memory
        return _Entry(stamp, pair, len(read_identity(pair[0]).names))

    def _choose_stand_ins(self, earlier: Iterable[tuple[str, ...]]) -> list[tuple[str, ...]]:
        """Return the earlier certificates that an invalid or untested file may be meant to replace."""
        entries = self._entries.values()
        claims = [it.claimed_names for it in entries if it.error and not it.texts]
        if self.is_validated and not claims:
            return []
        present = {it.texts for it in entries}
        gone = [pair for pair in earlier if pair not in present]
        if not gone:
            return []
        claims_all = not self.is_validated or not all(claims)
        claimed = {name for names in claims for name in names}
        served = {site for it in entries if it.texts and it.is_validated for site in _list_sites(it.texts)}

        def is_needed(pair: tuple[str, ...]) -> bool:
            return any(claims_all or name in claimed for name, _ in _list_sites(pair) - served)

        return list(filter(is_needed, gone))

    def _find_excess(self, count: int, size: int, name_count: int) -> OSError | None:
        if count > MAX_CERTIFICATES:
            return PemError(f"it has more than {MAX_CERTIFICATES:,} certificates", self._path)
        if size > MAX_DIRECTORY_BYTES:
            return PemError(f"its certificates and keys take more than {MAX_DIRECTORY_BYTES >> 20} MiB", self._path)
        if name_count > MAX_NAMES:
            return PemError(f"its certificates have more than {MAX_NAMES:,} names", self._path)
        return None


def _read_on_trust(files: PemFiles, stamp: object) -> _Entry:
    try:
        return _Entry(stamp, tuple(_read_ascii(files)), is_validated=False)
    except OSError:  # a later read reports it
        return _Entry()


def _list_sites(pair: Sequence[str]) -> set[tuple[str, bytes]]:
    """Return each name of a certificate with the type of its key."""
    from kubevip_dataplane.server_names import read_identity

    identity = read_identity(pair[0])
    return {(name, identity.key_type) for name in identity.names or [""]}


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
