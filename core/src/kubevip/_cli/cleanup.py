"""`kubevip cleanup` removes the leftovers of an instance that no longer runs."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from kubevip._contract.desired import Kind
from kubevip.errors import ControlError, NotPermittedError
from kubevip_keeper._state.lock import Lock, LockHeldError

if TYPE_CHECKING:
    from kubevip._config.options import Options
    from kubevip._plugins.registry import PluginRegistry


def cleanup(options: Options, registry: PluginRegistry) -> list[str]:
    """Let each provider remove its leftovers; return one line per removed object.

    :raises ControlError: when the instance runs.
    :raises NotPermittedError: when this user may not look after it.
    """
    lock = None
    try:
        lock = Lock(str(options.state_dir / "lock"))
    except LockHeldError as error:
        raise ControlError(f"instance {options.instance!r} runs, so nothing was removed: {error}") from None
    except (FileNotFoundError, NotADirectoryError):
        pass  # it never ran, or somebody removed its state: its leftovers may still be on the machine
    except OSError as error:
        raise NotPermittedError(f"{error.filename}: {error.strerror}; run kubevip cleanup as root") from None
    try:
        removed: list[str] = []
        for kind in Kind:
            for provider in registry.providers(kind).values():
                if provider.cleanup is not None:
                    removed += provider.cleanup(options.instance, options.state_dir)
        return removed
    finally:
        if lock is not None:
            os.close(lock.fd)
