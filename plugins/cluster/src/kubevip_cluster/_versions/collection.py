"""Makes a version from a configuration file, by collecting the files that it names. All functions block.

A version has every file that a load balancer names, the credentials for a cloud, and every other file below the
configuration's directory that is not part of this node's identity. A file from elsewhere gets a place below `COPIES`,
and its key is changed to name it.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import Problem
from kubevip.errors import ConfigError
from kubevip_cluster._versions.version import COPIES, MAX_BYTES, Version, VersionError, make_portable
from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable, Mapping

    from kubevip.cli import ConfiguredFile
    from kubevip_cluster._versions.document import Document, Node

#: The files that a load balancer reads from a directory of certificates.
SUFFIXES = (".pem", ".crt", ".key")


def collect(
    document: Document,
    named: Iterable[ConfiguredFile],
    directory: Path,
    private: Collection[Path],
    credentials: Collection[Path] = (),
) -> Version:
    """Return the version, without a number.

    :param named: the files that the keys of `document` name.
    :param directory: the directory of this node's configuration.
    :param private: the files and directories that differ between the members.
    :param credentials: further files that travel from any directory.
    :raises ConfigError: when a file cannot be read.
    :raises VersionError: when the files are too large.
    """
    values: dict[Node, str] = {}
    names: dict[str, None] = {}
    files: dict[str, bytes] = {}
    for file in named:
        if not _is_shared(file, directory, private, credentials):
            continue
        path = file.path
        if not path.is_absolute() or ".." in path.parts or path == directory:
            message = f"{path} cannot be copied to the other members: name a file or a subdirectory by its full path"
            raise ConfigError([Problem(place=file.place, message=message)])
        is_inside = path.is_relative_to(directory)
        name = str(path.relative_to(directory)) if is_inside else f"{COPIES}{path}"
        place = str(directory / name)
        for node in document.root.find_nearest(file.place.path).walk():
            if node.value and Path(node.value) == path and node.value.removesuffix("/") != place:
                values[node] = place
        if name in names:
            continue
        names[name] = None
        try:
            files |= _read_all(_find_source(path, directory), name)
        except OSError as error:
            raise ConfigError([Problem(place=file.place, message=f"{error.filename}: {error.strerror}")]) from None
        if len(document.text) + sum(map(len, files.values())) > MAX_BYTES:
            raise VersionError(f"with {path}, the files are larger than {MAX_BYTES >> 20} MiB")
    return Version(text=make_portable(document.replace(values), directory), named=tuple(names), files=files)


def collect_installed(document: Document, directory: Path) -> Version:
    """Return version 0: the installed file of a member that has no record.

    A member of a cluster from `kubevip init` lacks its record only after a restore. The certificates and copies that
    its load balancers name have come from `kubevip apply`, so they belong to the version, and are no local edits.
    So do the credentials of its agents, announcers, observers and checks.
    """
    root = document.root
    is_restored = any(observer.get("caKey").value for observer in root.get("observers").children.values())
    sections = ("agents", "announcers", "observers", "groups")
    settings = [it for section in sections for it in _list_settings(root.get(section))]
    own_keys = [root.get("elections"), *(node for key, node in settings if key in ("pki", "caKey"))]
    private = [path for node in own_keys for path in _list_paths(node, directory)]
    found: dict[str, Mapping[str, bytes]] = {}
    served = [path for path in _list_paths(root.get("loadBalancers"), directory) if _is_data(path, directory)]
    credentials = [path for key, node in settings if _is_credential(str(key)) for path in _list_paths(node, directory)]
    for path in (*served, *credentials) if is_restored else ():
        if not any(path.is_relative_to(own) for own in private):
            name = str(path.relative_to(directory))
            with suppress(OSError):  # the daemon reports a file that it cannot read
                found[name] = _read_all(path, name)
    files = {name: content for contents in found.values() for name, content in contents.items()}
    return Version(text=make_portable(document.text, directory), named=tuple(found), files=files)


def _list_settings(section: Node) -> list[tuple[str | int, Node]]:
    """Return the keys and values in a section, at any depth."""
    return [entry for node in section.walk() for entry in node.children.items()]


def _is_credential(key: str) -> bool:
    return key.endswith("File") and key != "pidFile"


def _is_data(path: Path, directory: Path) -> bool:
    return path.suffix in (*SUFFIXES, ".html") or os.path.isdir(path) or path.is_relative_to(directory / COPIES)


def _list_paths(section: Node, directory: Path) -> list[Path]:
    """Return the values of a section that are paths below `directory`."""
    paths = (Path(node.value) for node in section.walk() if node.value and node.value.startswith(f"{directory}/"))
    return [path for path in paths if path != directory and ".." not in path.parts]


def read_again(version: Version, directory: Path) -> Mapping[str, bytes]:
    """Return the files that `collect` would find now for the text of `version`, as far as they can be read."""
    files: dict[str, bytes] = {}
    for name in version.named:
        with suppress(OSError):
            files |= _read_all(_find_source(directory / name, directory), name)
    return files


def read_newest(name: str, directory: Path) -> tuple[Path, Mapping[str, bytes]]:
    """Return the newest source of one of a version's `named` entries, and the files there.

    Unlike `collect`, which must not undo the rollback of a bad certificate, this also compares the certificates. The
    times of the files miss a renewal after `apply --previous`, a restore, or `rsync -a`.

    :raises OSError: when a file cannot be read.
    """
    path = directory / name
    source = _find_source(path, directory)
    files = _read_all(source, name)
    if original := _find_original(source, directory):
        with suppress(OSError):
            originals = _read_all(original, name)
            if originals != files and _find_last_issue(originals) > _find_last_issue(files):
                return original, originals
    return source, files


def _is_shared(file: ConfiguredFile, directory: Path, private: Collection[Path], credentials: Collection[Path]) -> bool:
    section = file.place.path[:1]
    if file.is_output or section == ("elections",) or any(file.path.is_relative_to(own) for own in private):
        return False
    return section == ("loadBalancers",) or file.path in credentials or file.path.is_relative_to(directory)


def _find_source(path: Path, directory: Path) -> Path:
    """Return the original of a copy if this machine has a newer one, as after certbot has renewed a certificate."""
    original = _find_original(path, directory)
    if original is None:
        return path
    return original if _find_last_change(original) > _find_last_change(path) else path


def _find_original(path: Path, directory: Path) -> Path | None:
    """Return the original of a copy, if this machine has it."""
    if not path.is_relative_to(directory / COPIES):
        return None
    original = Path("/") / path.relative_to(directory / COPIES)
    return original if os.path.exists(original) else None


def _find_last_issue(files: Mapping[str, bytes]) -> float:
    """Return when the latest certificate in these files became valid; 0 if they have none."""
    certificates = read_certificates(b"".join(files.values()).decode(errors="replace"))
    return max((it.not_before for it in certificates), default=0.0)


def _find_last_change(path: Path) -> float:
    """Return when a file, or the files of a directory, last changed; 0 if it is missing."""
    if not os.path.exists(path):
        return 0.0
    return max(max(each.stat().st_mtime, each.lstat().st_mtime) for each in (path, *_list_directory(path)))


def _list_directory(path: Path) -> list[Path]:
    return sorted(each for each in path.glob("*") if each.suffix in SUFFIXES and each.is_file())


def _read_all(path: Path, name: str) -> Mapping[str, bytes]:
    if path.is_dir():
        return {f"{name}/{each.name}": _read(each) for each in _list_directory(path)}
    return {name: _read(path)}


def _read(path: Path) -> bytes:
    # Use O_NONBLOCK, because opening a FIFO without a writer would block forever.
    with open(path, "rb", opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK)) as file:
        return file.read(MAX_BYTES + 1) or b""
