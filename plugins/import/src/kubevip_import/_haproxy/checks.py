"""Converts the health check of an HAProxy server into kubevip's `healthCheck`, for `kubevip import`.

A check consists of an option such as `option httpchk`, of steps (`http-check` and `tcp-check` lines), and of options on
the `server` line. A `Statement` is one line, and a `Section` is a mapping of the YAML output. The `Draft` collects a
remark for each line that is changed or lost.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind, without_empty, write_check_timing, write_wait
from kubevip_import._haproxy.dialogues import read_dialogue, read_request
from kubevip_import._haproxy.directives import CHECK_OPTIONS
from kubevip_import._haproxy.syntax import read_options, read_seconds, read_timeout
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from kubevip_import._draft import Draft, Section

_CONNECT_OPTIONS = {"default": 0, "ssl": 0, "linger": 0, "port": 1, "comment": 1}


def read_check(settings: Statement, server: Statement, draft: Draft) -> Section | None:
    """Return the health check of a server, or None if it has none. `settings` has the lines of its backend.

    For example, `option httpchk GET /health` and `server web1 10.0.0.5:80 check` give a check of type `http`. A check
    without the key `port` connects to the server's own port.
    """
    switch = server.last("check", "no-check")
    if switch is None or switch.begins("no-check"):
        return None

    option = settings.last(*CHECK_OPTIONS)
    steps = settings.take("http-check", "tcp-check")
    kind = option.word(1) if option else ""
    if option and any(_is_own(it, settings) for it in (option, *steps)):
        option, steps = _drop_inherited_steps(settings, option, steps, draft)
    steps = _drop_other_kinds(settings, kind, steps, draft)

    port, is_tls = _read_connection(server, steps, draft)
    steps = [it for it in steps if it.word(1) not in ("connect", "comment")]
    if option and kind == "httpchk":
        check = {"type": "https" if is_tls else "http", **read_request(option, steps, draft)}
    else:
        dialogue = read_dialogue(option, steps, draft) if option else {}
        check = {"type": "tls" if is_tls else "tcp", **dialogue}
    check |= {"port": port, "closeConnections": server.value("on-marked-down") == "shutdown-sessions"}
    check |= {"caFile": is_tls and server.value("verify") != "none" and server.value("ca-file")}
    check |= {"host": is_tls and server.value("check-sni")}
    return without_empty(check | _read_check_timing(settings, server, draft))


def _drop_inherited_steps(
    settings: Statement, option: Statement, steps: list[Statement], draft: Draft
) -> tuple[Statement, list[Statement]]:
    """Return the option and the steps without what comes from `defaults`, for a backend that has its own check."""
    for unused in (it for it in steps if not _is_own(it, settings)):
        draft.remark(RemarkKind.LEFT_OUT, unused, "a backend with a check of its own takes no step from its defaults")
    steps = [it for it in steps if _is_own(it, settings)]

    # HAProxy treats the request in `option httpchk GET /health` as a step, so it drops an inherited request too.
    if option.word(1) == "httpchk" and not _is_own(option, settings):
        option = Statement(option.words[:2], option.file, option.line)
        if not any(it.word(1) == "send" for it in steps):
            draft.remark_lost(steps[0], "HAProxy 2.6 sends no request then; write `option httpchk` into this backend")
    return option, steps


def _drop_other_kinds(settings: Statement, kind: str, steps: list[Statement], draft: Draft) -> list[Statement]:
    """Return the steps that belong to `kind`. For example, HAProxy ignores `tcp-check` lines with `option httpchk`."""
    step_keyword = {"httpchk": "http-check", "tcp-check": "tcp-check"}.get(kind)
    overridden_options = settings.take(*CHECK_OPTIONS)[:-1]
    for line in (*overridden_options, *steps):
        if line.word(0) != step_keyword:
            draft.remark(RemarkKind.LEFT_OUT, line, "HAProxy runs only the last kind of check that a backend names")
    return [it for it in steps if it.word(0) == step_keyword]


def _read_check_timing(settings: Statement, server: Statement, draft: Draft) -> Section:
    """Return the times and counts of a check. HAProxy's pause begins when the previous check has ended.

    They come from server options such as `inter 2s rise 2 fall 3`, and from `timeout check 1s`.
    """
    interval = read_seconds(server.last("inter"), draft) or 2
    timeout = read_seconds(settings.last("timeout check"), draft)
    rise, fall = (draft.read_integer(server.last(key), 1, 100) for key in ("rise", "fall"))
    connecting = min(interval, read_timeout(settings, ["connect"], draft)) if timeout else None
    return write_check_timing(interval, timeout, rise=rise or 2, fall=fall or 3) | {
        "connectTimeout": write_wait(connecting, 0.01),
        "retryInterval": write_wait(read_seconds(server.last("fastinter"), draft) or interval),
        "downInterval": write_wait(read_seconds(server.last("downinter"), draft)),
    }


def _is_own(line: Statement, proxy: Statement) -> bool:
    """Return whether a line is in the proxy's own section rather than in its defaults."""
    return line.file == proxy.file and line.line > proxy.line


def _read_connection(server: Statement, steps: list[Statement], draft: Draft) -> tuple[int | None, bool]:
    """Return a check's port and whether it uses TLS. Only a check on the server's own port inherits `ssl`.

    They come from server options such as `port 8443 check-ssl`, or a step such as `tcp-check connect port 8443 ssl`.
    """
    port = draft.read_integer(server.last("port"), 1, 65535)
    is_like_client = port is None
    is_tls = bool(server.last("check-ssl") or (server.last("ssl") and is_like_client))
    for number, step in enumerate(it for it in steps if it.word(1) != "comment"):
        if step.word(1) != "connect":
            continue
        options = read_options(step, 2, _CONNECT_OPTIONS)
        if number or any(it.word(0) not in _CONNECT_OPTIONS for it in options.children):
            draft.remark_lost(step, "a check opens one connection, to a port of the server")
            continue
        port = draft.read_integer(options.last("port"), 1, 65535) or port
        is_like_client &= options.last("default") is not None
        is_tls = bool(options.last("ssl")) or (is_tls and options.last("default") is not None)
    if not is_like_client and port is None and server.last("ssl", "send-proxy", "send-proxy-v2"):
        draft.remark_lost(steps[0], "a check of the server's own port connects as clients do")
    return port, is_tls
