"""Reads and validates the files that load balancers need, mostly certificates, and passes them to OpenSSL.

The control process reads the files, and sends their content to the worker processes that relay the traffic. The last
valid content therefore survives a worker's crash, and a standby node has it before a failover. Workers import this
module, so it uses no third-party package.
"""

from __future__ import annotations

import os
import stat
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING

from kubevip_keeper.memory import open_memory
from kubevip_keeper.tls import AUTOMATIC_DIRECTORY, make_tls_context

if TYPE_CHECKING:
    from collections.abc import Container, Generator, Mapping, Sequence

__all__ = ["DIRECTORY", "PLAIN", "Contents", "PemError", "PemFiles", "key_of", "opened", "read_pem", "read_text"]

#: Files that are validated together: a CA file, or a certificate file and its key file (which may be the same). It may
#: also be one of the two markers below, followed by a path.
PemFiles = tuple[str, ...]

#: Markers for `PemFiles`. DIRECTORY marks a directory of certificates, whose texts alternate between a certificate and
#: its key. PLAIN marks a file that is not PEM.
DIRECTORY = "folder:"
PLAIN = "plain:"

#: Stands for the automatic certificates in the state directory. Its texts are like those of a DIRECTORY, but there may
#: be none.
AUTOMATIC: PemFiles = ("automatic certificates",)

#: The file in the state directory that has the answer to the current HTTP-01 challenge, while there is one.
CHALLENGE_FILE = f"{AUTOMATIC_DIRECTORY}/acme/challenge"

#: The texts of usable files, by `key_of`.
Contents = dict[str, list[str]]

#: The longest file. All CAs that a distribution trusts take a quarter of this.
MAX_BYTES = 1 << 20


class PemError(OSError):
    """A file is readable but invalid. `filename` names the file, and `strerror` says what is wrong."""

    def __init__(self, reason: str, file: str) -> None:
        super().__init__(None, reason, file)
        self.usable: list[str] | None = None
        """For a directory: the texts of its valid certificates."""


def key_of(files: Sequence[str]) -> str:
    """Return the key of `files` in `Contents`."""
    return "\0".join(files)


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


def read_pem(files: Sequence[str], valid: Container[tuple[str, ...]] = ()) -> list[str]:
    """Return the texts of `files`, after OpenSSL has accepted them. Blocks.

    :param valid: certificates with their keys that OpenSSL has accepted before. Each takes a millisecond to examine.
    :raises OSError: naming the file that cannot be used.
    """
    if files[0] == DIRECTORY:
        texts = read_directory(files[1], valid)
        if not texts:
            raise PemError("it has no file *.pem or *.crt", files[1])
        return texts
    if files[0] == PLAIN:
        return [read_text(files[1])]

    import ssl  # it takes 6 MB, which a node without TLS saves

    def refuse_password() -> bytes:  # without this OpenSSL would ask on the terminal
        raise PemError("the key is encrypted; store it without a password", files[-1])

    texts = [read_text(file).encode("ascii", "ignore").decode() for file in files]  # comments may have any encoding
    if tuple(texts) in valid:
        return texts
    if "CERTIFICATE-----" not in texts[0]:
        raise PemError("it has no certificate in PEM", files[0])
    if len(files) > 1 and "PRIVATE KEY-----" not in texts[1]:
        raise PemError("it has no private key in PEM", files[1])

    context = make_tls_context(is_server=True)  # its security level decides which keys are too short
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
        raise PemError(reason, " or ".join(dict.fromkeys(files))) from error
    return texts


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


def read_directory(directory: str, valid: Container[tuple[str, ...]] = ()) -> list[str]:
    """Return the texts of all certificates and keys in `directory`. An error still carries the valid texts."""
    texts: list[str] = []
    failure = None
    for files in list_directory(directory):
        try:
            texts += read_pem(files, valid)
        except OSError as error:
            failure = failure or PemError(str(error.strerror), error.filename or files[0])
    if failure is None:
        return texts
    failure.usable = texts or None
    raise failure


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
