"""Predicts whether the sandbox of kubevip's systemd unit blocks access to a file, and which setting would allow it.

For example, the configuration names a certificate in /home, and the unit has `ProtectHome=yes`. The result is an
`Obstacle` that says the file is hidden, and proposes `ProtectHome=read-only`. The sandbox also applies to the commands
that the daemon runs.

`kubevip check` runs outside the unit, usually as root with all capabilities. So it cannot try a file: it has to work
the answer out from the unit's settings (systemd.exec(5)) and the file's mode. Access control lists are not read.
"""

from __future__ import annotations

import os
import pwd
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

#: The directories of unit files, highest precedence first (systemd.unit(5)).
DIRECTORIES = tuple(Path(it, "systemd/system") for it in ("/etc", "/run", "/usr/local/lib", "/usr/lib", "/lib"))
#: The settings of `kubevip sample unit` that matter here. A test compares them with it.
SAMPLE = (
    "CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE",
    "ProtectSystem=strict",
    "ProtectHome=yes",
    "StateDirectory=kubevip",
    "LogsDirectory=kubevip",
)

_TRUE = ("yes", "true", "on", "1")
_HOMES = ("/root", "/home", "/run/user")
_TEMPORARY = ("/tmp", "/var/tmp")
_KERNEL = ("/dev", "/proc", "/sys")
_OWN_OUTPUT = (Path("/dev/stdout"), Path("/dev/stderr"))
_PROTECTED = {"yes": ("/usr", "/boot"), "full": ("/usr", "/boot", "/etc"), "strict": ("/",)}  # by ProtectSystem
#: systemd makes the directories of these settings below the given parent, and lets the unit write them.
_MANAGED = {
    "StateDirectory": "/var/lib",
    "LogsDirectory": "/var/log",
    "CacheDirectory": "/var/cache",
    "RuntimeDirectory": "/run",
}
#: Repeated lines of these settings extend a list, instead of replacing the value.
_LISTS = ("CapabilityBoundingSet", "AmbientCapabilities", "ReadWritePaths", "BindPaths", "BindReadOnlyPaths", *_MANAGED)
_READ = 4
_WRITE = 2
_SEARCH = 1


class Obstacle(NamedTuple):
    """Why a file cannot be used, and the lines for the section [Service] that allow it; none if no line does."""

    reason: str
    lines: tuple[str, ...] = ()


class Unit:
    """The settings of a unit.

    :param lines: those of its file, and then those of its drop-ins.
    :param state_dir: the directory that it may write in any case.
    """

    def __init__(self, lines: Iterable[str], state_dir: Path | None = None) -> None:
        self._settings: dict[str, str] = {}
        self._state_dirs = [] if state_dir is None else [str(state_dir)]
        for line in lines:
            key, _, value = (part.strip() for part in line.partition("="))
            self._settings[key] = f"{self._settings.get(key, '')} {value}" if key in _LISTS and value else value
        self.user = self._settings.get("User") or "root"

    def find_account(self) -> pwd.struct_passwd:
        """Return the account of the unit's user.

        :raises KeyError: if the machine has no such user.
        """
        return pwd.getpwuid(int(self.user)) if self.user.isdigit() else pwd.getpwnam(self.user)

    def refuses_reading(self, path: Path, *, with_capabilities: bool) -> Obstacle | None:
        """Return why a file cannot be read under the unit. The daemon has its capabilities; its commands have none."""
        hidden = self._hides(path)
        if hidden:
            return hidden
        is_privileged = with_capabilities and (
            self._has_capability("CAP_DAC_READ_SEARCH") or self._has_capability("CAP_DAC_OVERRIDE")
        )
        if is_privileged or not (forbidden := self._find_forbidden(path, _READ)):
            return None
        keys = ("CapabilityBoundingSet",) if self.user == "root" else ("CapabilityBoundingSet", "AmbientCapabilities")
        lines = tuple(f"{key}=CAP_DAC_READ_SEARCH" for key in keys) if with_capabilities else ()
        return Obstacle(f"only the owner of {forbidden} may read {path}", lines)

    def refuses_writing(self, path: Path) -> Obstacle | None:
        """Return why the daemon or one of its commands cannot write a file under the unit."""
        if path in _OWN_OUTPUT or _is_in(path, self._list_managed_directories()):
            return None
        if _is_in(path, _TEMPORARY):
            return None  # it may have a /tmp of its own, and that is fine for scratch files
        hidden = self._hides(path)
        if hidden:
            return hidden
        forbidden = self._find_forbidden(path, _WRITE)
        if forbidden:
            return Obstacle(f"only the owner of {forbidden} may write {path}")
        granted = self._list_paths("ReadWritePaths", "BindPaths")
        level = self._settings.get("ProtectSystem", "")
        protected = [*_PROTECTED.get("yes" if level in _TRUE else level, ())]
        if self._settings.get("ProtectHome") == "read-only":
            protected += _HOMES
        if _is_in(path, protected) and not _is_in(path, (*granted, *self._state_dirs, *_KERNEL)):
            return Obstacle(f"{path} is read-only", (f"ReadWritePaths={path.parent}",))
        return None

    def _hides(self, path: Path) -> Obstacle | None:
        """Return an obstacle if `ProtectHome` or `PrivateTmp` makes the path invisible."""
        protect_home = self._settings.get("ProtectHome")
        # Only a tmpfs over the home directories can take mount points; `yes` makes them inaccessible.
        if protect_home == "tmpfs" and _is_in(path, self._list_paths("BindPaths", "BindReadOnlyPaths")):
            return None
        if protect_home in (*_TRUE, "tmpfs") and _is_in(path, _HOMES):
            return Obstacle(f"{path} is hidden", ("ProtectHome=read-only",))
        if self._settings.get("PrivateTmp") in _TRUE and _is_in(path, _TEMPORARY) and os.path.exists(path):
            return Obstacle(f"{path} is hidden", ("PrivateTmp=no",))
        return None

    def _list_paths(self, *keys: str) -> list[str]:
        """Return the paths that some settings list; of SOURCE:DESTINATION, the source."""
        words = [word for key in keys for word in self._settings.get(key, "").split()]
        return [word.strip('"').lstrip("-+").partition(":")[0] for word in words]

    def _list_managed_directories(self) -> list[str]:
        return [f"{parent}/{name}" for key, parent in _MANAGED.items() for name in self._list_paths(key)]

    def _has_capability(self, capability: str) -> bool:
        bounding = self._settings.get("CapabilityBoundingSet", capability).split()
        is_granted = self.user == "root" or capability in self._settings.get("AmbientCapabilities", "").split()
        return capability in bounding and is_granted

    def _find_forbidden(self, path: Path, wanted: int) -> Path | None:
        """Return the first part of `path` whose mode refuses the unit's user. Root is no exception."""
        real = Path(os.path.realpath(path))
        is_new = wanted == _WRITE and not os.path.exists(real)
        last = real.parent if is_new else real  # to create a file is to write its directory
        with suppress(OSError, KeyError):  # the rest is not there yet, or the user is not
            user = self.find_account()
            groups = os.getgrouplist(user.pw_name, user.pw_gid)
            for step in (*reversed(last.parents), last):
                status = step.stat()
                if status.st_uid == user.pw_uid:
                    shift = 6
                elif status.st_gid in groups:
                    shift = 3
                else:
                    shift = 0
                if not status.st_mode >> shift & (wanted if step == last else _SEARCH):
                    return step
        return None


def find_unit(instance: str, state_dir: Path | None, directories: Sequence[Path] = DIRECTORIES) -> Unit | None:
    """Return the unit that the daemon runs under, or is going to: the installed one, or else the sample.

    Return None if no unit is installed but the daemon is running, as in a container.
    """
    files = [it / "kubevip.service" for it in directories if instance == "default"]
    file = next((it for it in files if os.path.isfile(it)), None)
    if file is None:
        is_running = state_dir is not None and os.path.exists(state_dir / "control.sock")
        return None if is_running else Unit(SAMPLE, state_dir)
    drop_ins = {it.name: it for directory in reversed(directories) for it in directory.glob("kubevip.service.d/*.conf")}
    texts = (it.read_text(errors="replace") for it in (file, *(drop_ins[name] for name in sorted(drop_ins))))
    return Unit((line for text in texts for line in text.splitlines()), state_dir)


def find_daemon_uid(instance: str = "default") -> int:
    """Return the user for whom a command has to judge the owner of a file: for root, that is the user of the unit.

    The daemon itself must not call this: a daemon that runs as root may not trust the files of the unit's user.
    """
    if os.geteuid() == 0 and (unit := find_unit(instance, None, DIRECTORIES)):
        with suppress(KeyError):
            return unit.find_account().pw_uid
    return os.geteuid()


def _is_in(path: Path, directories: Iterable[str]) -> bool:
    real = Path(os.path.realpath(path))
    return any(real.is_relative_to(it) or path.is_relative_to(it) for it in directories)
