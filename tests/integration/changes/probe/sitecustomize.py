"""Makes the processes of a node show the settings that they work with. Python runs it if it is on PYTHONPATH.

On SIGRTMIN a process writes them into the directory KUBEVIP_TEST_SETTINGS, where `node_state.py` reads them.
"""

import enum
import gc
import json
import os
import re
import signal
from functools import partial

#: The attributes of settings that traffic changes: counters and caches.
IGNORED = {"response_counts", "_by_host", "_by_routes", "__weakref__"}

#: Workers pass connections to Envoy at a random port of this address.
ENVOY = "127.0.0.1:"


def describe(value):
    """Return any settings as JSON values."""
    if isinstance(value, dict):
        return {str(describe(key)): describe(it) for key, it in value.items()}
    if isinstance(value, list | tuple):
        return [describe(it) for it in value]
    if isinstance(value, set | frozenset):
        return sorted(str(describe(it)) for it in value)
    if isinstance(value, re.Pattern):
        return [str(value.pattern), value.flags]
    if isinstance(value, partial):
        return describe([value.func, value.args, value.keywords])
    if callable(value):
        cells = [it.cell_contents for it in getattr(value, "__closure__", None) or ()]
        return [value.__qualname__, describe(getattr(value, "__self__", None)), describe(cells)]
    if isinstance(value, enum.Enum) or not type(value).__module__.startswith("kubevip"):
        return re.sub(" at 0x[0-9a-f]+", "", str(value))
    slots = [name for cls in type(value).__mro__ for name in vars(cls).get("__slots__", ())]
    names = {*slots, *getattr(value, "__dict__", ())} - IGNORED
    return {name: describe(getattr(value, name, None)) for name in sorted(names)}


def find_settings():
    """Yield a name and the settings of each listener, health check and service of this process."""
    gc.unfreeze()
    gc.collect()
    for it in gc.get_objects():
        classes = {cls.__name__ for cls in type(it).__mro__}
        if "BalancedListener" in classes and not it.is_closing:
            name = f"listener {it._acceptor.sock.getsockname()}"
            yield name, it.options
            yield f"{name} admits", [it._admission._source_ranges, it._admission._proxies]
            targets = [target for target in it.backends._targets if not target.key.startswith(ENVOY)]
            yield f"{name} balances", {target.key: target.weight for target in targets}
        elif "Checker" in classes and it._backends:
            yield f"check of {sorted(it._backends)}", it._settings
        elif "ServiceTask" in classes and it.service is not None:
            config = it._instance.config
            yield it._label, config
            if type(kept := getattr(it.service, "_config", None)) is type(config):
                yield f"{it._label} keeps", kept


def write_settings(*_):
    path = os.path.join(os.environ["KUBEVIP_TEST_SETTINGS"], str(os.getpid()))
    with open(f"{path}.new", "w") as file:
        json.dump([[name, describe(settings)] for name, settings in find_settings()], file)
    os.replace(f"{path}.new", path)


signal.signal(signal.SIGRTMIN, write_settings)
