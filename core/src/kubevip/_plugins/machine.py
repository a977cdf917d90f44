"""Reads this machine's interfaces and addresses, through the plugin hook `kubevip_machine`.

The core contains no code for a specific operating system, so a plugin does the reading (on Linux, by netlink).
"""

from __future__ import annotations

import socket
from functools import cache

import pluggy

from kubevip import hookspecs
from kubevip._contract.machine import Interface, Machine

#: This hook has its own entry point group, because a node needs its addresses to find its name, whichever plugins it
#: loads.
ENTRY_POINT_GROUP = "kubevip.machine"


def read_machine() -> Machine:
    """Return the current host name, network interfaces and addresses of this machine.

    A plugin reads these facts, through the hook `kubevip_machine`. If no plugin can read them, the result has only the
    host name and the names of the interfaces.
    """
    machine: Machine | None = _manager().hook.kubevip_machine()
    if machine is not None:
        return machine
    names = (name for _, name in socket.if_nameindex())
    return Machine(host_name=socket.gethostname(), interfaces=tuple(Interface(name=name) for name in names))


@cache
def _manager() -> pluggy.PluginManager:
    manager = pluggy.PluginManager("kubevip")
    manager.add_hookspecs(hookspecs)
    manager.load_setuptools_entrypoints(ENTRY_POINT_GROUP)
    return manager
