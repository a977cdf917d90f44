"""The client side of `kubevip reload --upgrade`, which upgrades the running daemon without downtime.

The command asks the daemon to replace itself with the installed version. The daemon does that by execve(2), which
closes the connection, so the command then polls until the new version holds the addresses.

An upgrade keeps the process, and so the daemon's incarnation. A changed incarnation therefore tells this command that
the new version crashed and was restarted.
"""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING, Any, cast

from kubevip.control import HungUpError
from kubevip.errors import ControlError, NoDaemonError
from kubevip_daemon._process.handover import installed_software

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip.control import Client

#: How long the new version may take until it holds the old version's addresses, and the pause between two requests.
HANDOVER_SECONDS = 85.0
POLL_SECONDS = 0.1

_STOPPED = "the daemon was stopped during the upgrade"


def upgrade(client: Client) -> str:
    """Ask the daemon to read its configuration again, and to become the installed version if that is another.

    Returns a line for the user.

    :raises ControlError: when the file is refused, or the upgrade fails; then the message says which version runs.
    """
    try:
        before = _describe_process(client)
    except ControlError as error:
        if "unknown request" not in str(error):  # an old daemon sends no error code, only this text
            raise
        client.request("reload")
        raise ControlError("the running version is too old for an upgrade without downtime: restart it") from None
    try:
        message = client.request("upgrade", {"software": installed_software(), "program": sys.executable})
    except HungUpError:  # the daemon hangs up when it becomes the new version
        message = _wait_for_successor(client, before)  # the new version reads the file by itself
    except ControlError as error:
        client.request("reload")
        raise ControlError(f"the upgrade failed, and kubevip {before['version']} keeps running: {error}") from None
    else:
        client.request("reload", {"wait": True})
    return str(message)


def _describe_process(client: Client) -> Mapping[str, Any]:
    return cast("dict[str, Any]", client.request("process"))


def _wait_for_successor(client: Client, before: Mapping[str, Any]) -> str:
    """Wait until the new version holds the addresses of the old one; return a line for the user."""
    until = time.monotonic() + HANDOVER_SECONDS
    why = ""
    was_socket_missing = False
    while time.monotonic() < until:
        time.sleep(POLL_SECONDS)  # noqa: TID251 -- there is no event loop here
        try:
            now = _describe_process(client)
        except (NoDaemonError, HungUpError) as error:  # the new version is starting
            if not client.path.exists() and was_socket_missing:  # twice, because a start replaces the file
                raise ControlError(_STOPPED) from None
            was_socket_missing = not client.path.exists()
            why = _STOPPED if was_socket_missing else str(error)
            continue
        if now["incarnation"] != before["incarnation"]:
            raise ControlError(
                f"the installed version failed while it took over, and kubevip {now['version']} was restarted; "
                "the daemon's log says why"
            )
        if now["is_in_charge"]:
            return f"kubevip {now['version']} has taken over from {before['version']}"
        was_socket_missing = False
        why = "it is still starting"
    raise ControlError(f"the installed version has not taken over within {HANDOVER_SECONDS:g} s: {why}; see its log")
