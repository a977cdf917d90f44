"""The messages between the control process and the keeper.

Each message is one line of JSON, with one pipe for each direction. A "will" is a cleanup action that the keeper runs if
the control process dies (`_wills.py`).

control process -> keeper
    {"ready": true}             it has started, though it may not lead yet
    {"alive": 8}                its event loop runs; if it does not say so again within so many seconds, it hangs
    {"status": "holds api"}     one line for the service manager to show
    {"will": {"order": 10, "function": "package.module:function", "payload": "BASE64" or null}}
    {"renew": "/path/of/python"} it has upgraded; the keeper should upgrade too, with this interpreter
keeper -> control process
    {"stop": true}              withdraw, release, exit with status 0
    {"reload": true}            read the configuration again
    {"dump": "status"}          or "tasks": to the log

Either side ignores unknown messages. The end of the stream means that the other side is gone.

A third pipe, of which the control process has both ends, holds a byte while messages wait in that process because the
pipe to the keeper is full. A process that died in this state may have had a will that never reached the keeper.

The control process also has both ends of a socket pair, and sends into it the descriptors that are slow to close. The
keeper holds the receiving end without reading it, and closes it after the wills. Those descriptors therefore stay open
when the control process dies, and do not delay the news of its death.
"""

from __future__ import annotations

import binascii

KEEPER_VARIABLE = "KUBEVIP_KEEPER"
"""Environment variable of the control process: the descriptors to read from and to write to, and both ends of the pipe
that shows waiting messages: "5,6,7,8"."""
KEPT_VARIABLE = "KUBEVIP_KEPT"
"""Both ends of the pair of sockets, the sending one first: "9,10"."""
BEFORE_VARIABLE = "KUBEVIP_KEEPER_BEFORE"
"""Environment variable of an upgraded keeper: the descriptor of the previous keeper's state."""
HANDOVER_VARIABLE = "KUBEVIP_HANDED_OVER"
"""Environment variable of an upgraded control process: the descriptor of the services' handovers."""
LOCK_VARIABLE = "KUBEVIP_LOCK"
"""The descriptor that holds the lock of the state directory; open as long as the control process lives."""
INCARNATION_VARIABLE = "KUBEVIP_INCARNATION"
"""The number of this start of the control process; never repeats for one state directory."""

LINE_LIMIT = 1 << 20  # bytes; a will of a thousand addresses takes some 64 KiB
PAYLOAD_LIMIT = 1 << 19  # bytes of one will, before base64

#: How long a control process may send no heartbeat: when it is ready, and while it starts. A start can take minutes on
#: a small machine with thousands of addresses.
HANG_SECONDS = 8
START_HANG_SECONDS = 120

OWES = b"!"  # the byte in the third pipe

STOP: dict[str, object] = {"stop": True}
RELOAD: dict[str, object] = {"reload": True}
DUMP_STATUS: dict[str, object] = {"dump": "status"}
DUMP_TASKS: dict[str, object] = {"dump": "tasks"}
READY: dict[str, object] = {"ready": True}


def will_message(order: int, function: str, payload: bytes | None) -> dict[str, object]:
    """Return the message that registers a will, or removes it (payload None).

    :raises ValueError: when `function` is not "package.module:function" or the payload exceeds its limit.
    """
    module, colon, name = function.partition(":")
    if not (colon and name.isidentifier() and all(part.isidentifier() for part in module.split("."))):
        raise ValueError(f"a cleanup action names its function as 'package.module:function', not {function!r}")
    if payload is not None and len(payload) > PAYLOAD_LIMIT:
        raise ValueError(f"the cleanup action {function} has {len(payload)} bytes, more than {PAYLOAD_LIMIT}")
    text = None if payload is None else binascii.b2a_base64(payload, newline=False).decode("ascii")
    return {"will": {"order": order, "function": function, "payload": text}}


def read_will(fields: dict[str, object]) -> tuple[int, str, bytes | None]:
    """Return order, function and payload of a will as it arrived.

    :raises ValueError: naming the fault of the will.
    """
    order = fields.get("order")
    function = fields.get("function")
    text = fields.get("payload")
    if not isinstance(order, int) or isinstance(order, bool) or not isinstance(function, str):
        raise ValueError("a cleanup action without an order or a function")
    if text is not None and not isinstance(text, str):
        raise ValueError(f"the cleanup action {function} has a payload that is not a string")
    payload = None if text is None else binascii.a2b_base64(text, strict_mode=True)
    will_message(order, function, payload)  # the same limits on both sides
    return order, function, payload
