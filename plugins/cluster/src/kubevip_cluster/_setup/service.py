"""Starts and stops the daemon: by systemd if its unit runs this installation, and otherwise with the user's help."""

from __future__ import annotations

import shlex
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, cast

from kubevip import save_file
from kubevip.cli import options_from
from kubevip.errors import KubevipError, NoDaemonError
from kubevip.status import problems_of, read_status
from kubevip_cluster._setup.installation import SetupError
from kubevip_cluster._setup.resilience import Cluster
from kubevip_netfilter.unit import DIRECTORIES, find_unit

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

    from kubevip.control import Client
    from kubevip.status import Status
    from kubevip_cluster._setup.installation import Installation

UNIT = "kubevip.service"
DROP_IN = DIRECTORIES[0] / f"{UNIT}.d/cluster.conf"
_RUNS_SYSTEMD = Path("/run/systemd/system")  # sd_booted(3)
_DEFAULTS = options_from({}, {})

WAIT_SECONDS = 60.0
POLL_SECONDS = 0.2
#: A member that a new node has not heard yet may be starting, or getting its vote. After this time it counts as down.
SETTLE_SECONDS = 20.0

_DROP_IN_TEXT = """\
# Written by `kubevip init` or `kubevip join`, and removed by `kubevip leave`.
[Service]
# The name in this machine's certificate.
Environment=KUBEVIP_NODE={node}
# `kubevip apply` lets the daemon replace its configuration.
ReadWritePaths=-{directory}
"""


def start(installation: Installation, client: Client, *, is_wanted: bool) -> bool:
    """Start the daemon and enable it at boot, or say how to start it. Return whether it runs or is starting."""
    has_unit = _has_unit(installation)
    # The package starts the daemon as soon as it finds a restored configuration. A drop-in applies only at a start.
    needs_restart = has_unit and not DROP_IN.exists()
    if has_unit:
        _prepare_unit(installation)
    if has_unit and is_wanted and _RUNS_SYSTEMD.is_dir():
        _systemctl("enable", UNIT)
        if needs_restart:
            _restart(client)
        else:
            _systemctl("start", "--no-block", UNIT)  # the start lasts until the node has joined
        print("kubevip runs, and starts at boot.")
        return True
    if is_running(client):
        if needs_restart and _RUNS_SYSTEMD.is_dir():
            print("`kubevip apply` will not work until you restart the daemon:\n    systemctl restart kubevip")
        return True
    if has_unit and not is_wanted:
        print("Start kubevip with:\n    systemctl enable --now kubevip")
    else:
        print(
            f"Start kubevip with this command, and let your init system run it at boot:\n    {_write_run(installation)}"
        )
    return False


def stop(installation: Installation, client: Client) -> None:
    """Stop the daemon gracefully, and undo `start`."""
    if _has_unit(installation):
        if _RUNS_SYSTEMD.is_dir():
            _systemctl("disable", "--now", UNIT)
        DROP_IN.unlink(missing_ok=True)
        _reload_units()
    with suppress(KubevipError):  # no daemon runs, or it has ended before its answer
        client.request("stop")
    if not _poll(lambda: not is_running(client)):
        raise SetupError("the daemon does not stop: stop it, and run `kubevip leave --force`")


def is_running(client: Client) -> bool:
    """Return whether a daemon has the control socket open."""
    try:
        client.request("process")
    except KubevipError as error:
        return not isinstance(error, NoDaemonError)
    return True


def wait_for_status(client: Client, is_done: Callable[[Status], bool]) -> Status:
    """Return the first status for which `is_done` is true.

    :raises SetupError: if there is none in time. The message has the daemon's problems.
    """
    status = read_status({})

    def check() -> bool:
        nonlocal status
        with suppress(KubevipError):  # the daemon is starting
            status = read_status(client.request("status"))
        return bool(status.node) and is_done(status)

    if not _poll(check):
        problems = (
            "".join(f"\n    {it.message}" for it in problems_of(status)) if status.node else " it does not answer"
        )
        raise SetupError(
            f"the files are written, but kubevip is not ready after {WAIT_SECONDS:g} s:{problems}\n"
            "`kubevip doctor` and the log say more. Then run this command again, or undo it: `kubevip leave --force`"
        )
    return status


def wait_until_settled(
    client: Client, max_voters: int, find_off: Callable[[Collection[str]], Collection[str]]
) -> Status:
    """Wait until the node takes part, and then for a while until its cluster has settled. Return the last status.

    :param find_off: returns those of some silent members that are not worth waiting for.
    :raises SetupError: as `wait_for_status`.
    """
    wait_for_status(client, lambda status: Cluster(status).takes_part(max_voters))
    end = time.monotonic() + SETTLE_SECONDS
    off: Collection[str] = ()

    def is_done(status: Status) -> bool:
        nonlocal off
        cluster = Cluster(status)
        if time.monotonic() >= end:
            return cluster.takes_part(max_voters)
        if cluster.is_settled(max_voters, off):
            return True
        off = find_off(cluster.silent) if cluster.silent else ()  # this takes time, so it applies to the next status
        return False

    return wait_for_status(client, is_done)


def _poll(is_done: Callable[[], bool]) -> bool:
    end = time.monotonic() + WAIT_SECONDS
    while not is_done():
        if time.monotonic() > end:
            return False
        time.sleep(POLL_SECONDS)  # noqa: TID251 -- there is no event loop here
    return True


def _has_unit(installation: Installation) -> bool:
    """Return whether a systemd unit is installed, and the command uses the same paths as the unit."""
    is_default = (installation.config_file, installation.options.state_dir) == (_DEFAULTS.config, _DEFAULTS.state_dir)
    return is_default and any((directory / UNIT).is_file() for directory in DIRECTORIES)


def _prepare_unit(installation: Installation) -> None:
    DROP_IN.parent.mkdir(exist_ok=True)
    save_file(DROP_IN, _DROP_IN_TEXT.format(node=installation.node, directory=installation.directory).encode())
    DROP_IN.chmod(0o644)
    _reload_units()
    unit = find_unit(installation.options.instance, installation.options.state_dir)
    if unit is not None and unit.user != "root":
        installation.give_to(unit.user)


def _restart(client: Client) -> None:
    """Start the unit again, and wait until a daemon that was running has ended, so that it gets no further request."""
    before = _read_incarnation(client)
    _systemctl("restart", "--no-block", UNIT)
    if before is not None and not _poll(lambda: _read_incarnation(client) != before):
        raise SetupError("the daemon does not restart: run `systemctl restart kubevip`, and then this command again")


def _read_incarnation(client: Client) -> int | None:
    """Return the number of the daemon's present start; None if it does not answer."""
    try:
        return cast("Mapping[str, int]", client.request("process"))["incarnation"]
    except KubevipError:
        return None


def _reload_units() -> None:
    if _RUNS_SYSTEMD.is_dir():
        _systemctl("daemon-reload")


def _systemctl(*words: str) -> None:
    done = subprocess.run(["systemctl", *words], stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SetupError(f"`systemctl {' '.join(words)}` failed: {done.stderr.strip()}")


def _write_run(installation: Installation) -> str:
    """Return the command that runs this installation's daemon."""
    options = installation.options
    words = ["kubevip", "run"]
    for option, value, default in (
        ("--config", installation.config_file, _DEFAULTS.config),
        ("--instance", options.instance, _DEFAULTS.instance),
        ("--state-dir", options.state_dir, _DEFAULTS.state_dir),
        ("--node", options.node, None),
    ):
        if value != default:
            words += [option, str(value)]
    return shlex.join(words)
