"""Converts HAProxy's rules that set, add and delete HTTP headers, for `kubevip import`.

HAProxy applies such rules one after another, but kubevip has one set of changes for each direction. `HeaderChanges`
therefore computes the net effect of the rules. A `Statement` is one line of haproxy.cfg. The `Draft` collects a remark
for each line that is changed or lost.
"""

from __future__ import annotations

import re
from itertools import pairwise
from typing import TYPE_CHECKING

from attrs import define, field

from kubevip_import._draft import RemarkKind, without_empty

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

#: HAProxy's ways to write the client's address.
_CLIENT = ("%[src]", "%ci")
#: The headers that kubevip sets automatically, each with a pattern for HAProxy's equivalent expressions.
_FORWARDED = {
    "x-forwarded-for": "|".join(map(re.escape, _CLIENT)),
    "x-forwarded-host": r"%\[(req\.)?hdr\([Hh]ost\)\]",
    "x-forwarded-proto": r"%\[ssl_fc,iif\(https,http\)\]",
}


@define
class HeaderChanges:
    """The changes to the headers of a message. kubevip first removes headers, then sets them, then adds them.

    `port` is the port that clients connect to. `needs_client_headers` is set when a rule writes information about the
    client, because kubevip writes such headers only for clients that are not trusted proxies.
    """

    port: int
    needs_client_headers: bool = False
    # These four are keyed by the lower-case name of the header.
    _removed: dict[str, str] = field(factory=dict[str, str])
    _set: dict[str, tuple[str, str]] = field(factory=dict[str, tuple[str, str]])
    _added: dict[str, tuple[str, str]] = field(factory=dict[str, tuple[str, str]])
    _client_address: dict[str, str] = field(factory=dict[str, str])

    def apply(self, line: Statement, words: Sequence[str], draft: Draft) -> None:
        """Apply the action of one rule on top of the earlier rules.

        `words` is the rule without its condition, such as `http-request set-header X-Env prod`.
        """
        action, name, value = (*words[1:], "", "")[:3]
        key = name.lower()
        value = str(self.port) if value in ("%[dst_port]", "%fp") else value
        if len(words) != (3 if action == "del-header" else 4):
            draft.remark_lost(line, "kubevip finds a header by its whole name")
        elif words[0] == "http-request" and re.fullmatch(_FORWARDED.get(key, "(?!)"), value):
            self._forget(key)
            self.needs_client_headers = True
            draft.remark(RemarkKind.CHANGED, line, "kubevip sets this header itself")
        elif words[0] == "http-request" and action == "del-header" and key == "x-forwarded-for":
            self.needs_client_headers = True
            draft.remark(RemarkKind.CHANGED, line, "kubevip sets this header itself")
        elif words[0] == "http-request" and value in _CLIENT:
            self._set_to_client(name)
            if action == "add-header":
                draft.remark(RemarkKind.CHANGED, line, "a client's own header of this name is replaced")
        elif key in ("connection", "keep-alive", "proxy-connection"):
            if action == "del-header" or key != "connection" or value.lower() == "keep-alive":
                draft.remark(RemarkKind.LEFT_OUT, line, "kubevip writes this header for each connection")
            else:
                draft.remark_lost(
                    line, "kubevip writes this header itself; see `reuseConnections` and `keepAliveTimeout`"
                )
        elif "%" in value and not line.written:
            draft.remark_lost(line, "kubevip sets headers to plain text, or to the client's address")
        elif action == "del-header":
            self._forget(key)
            self._removed[key] = name
        elif action == "set-header" or key in self._removed or key in ("x-forwarded-proto", "x-forwarded-host"):
            self._forget(key)
            self._set[key] = name, value
        elif key not in self._added:
            self._added[key] = name, value
        elif key == "set-cookie":
            draft.remark_lost(line, "kubevip adds one header of each name")
        else:
            _, earlier = self._added[key]
            self._added[key] = name, f"{earlier}, {value}"
            draft.remark(RemarkKind.CHANGED, line, "headers of one name are joined by commas")

    def apply_forwardfor(self, line: Statement, draft: Draft) -> None:
        """Apply a line such as `option forwardfor header X-Client`, which sends the client's address in a header."""
        name = dict(pairwise(line.words)).get("header", "x-forwarded-for")
        if name.lower() == "x-forwarded-for" and {"except", "if-none"} & {*line.words}:
            reason = "kubevip lacks `except` and `if-none`, and adds the client's address to every X-Forwarded-For"
            draft.remark(RemarkKind.CHANGED, line, reason)
        elif name.lower() == "x-forwarded-for":
            draft.remark(RemarkKind.LEFT_OUT, line, "a load balancer of type http always sends X-Forwarded-For")
        elif "if-none" in line.words:
            draft.remark_lost(line, "kubevip sets this header in every request; see `requestHeaders.clientAddress`")
        else:
            self._set_to_client(name)
            draft.remark(RemarkKind.CHANGED, line, "every request gets this header, and a client's own is replaced")

    def apply_forwarded(self, line: Statement, draft: Draft) -> None:
        """Apply the line `option forwarded`, which appends the header of RFC 7239 after all rules."""
        if not {*line.words[2:]} <= {"for", "host", "proto"}:
            draft.remark_lost(
                line, "kubevip's Forwarded header has only `for`, `host` and `proto`, without expressions"
            )
        elif any("forwarded" in it for it in (self._set, self._added, self._client_address)):
            draft.remark_lost(line, "kubevip sends either its own Forwarded header, or the one that a rule writes")
        else:
            self._forget("forwarded")  # a rule removes only the client's header
            self.needs_client_headers = True  # a trusted client's X-Forwarded-For would suppress the header
            reason = (
                "a load balancer of type http sends Forwarded, with `for`, `host` and `proto`; "
                "if another proxy is in front, add it to `trustedProxies`, and let it send Forwarded"
            )
            draft.remark(RemarkKind.CHANGED, line, reason)

    def _set_to_client(self, name: str) -> None:
        self._forget(name.lower())
        self._client_address[name.lower()] = name
        self.needs_client_headers = True

    def write(self) -> Section:
        """Return the value of `requestHeaders` or `responseHeaders`."""
        keys = {"set": dict(self._set.values()), "add": dict(self._added.values())}
        return without_empty(
            {"remove": list(self._removed.values()), **keys, "clientAddress": [*self._client_address.values()]}
        )

    def _forget(self, key: str) -> None:
        """Undo the changes that earlier rules made to a header."""
        for known in (self._removed, self._set, self._added, self._client_address):
            known.pop(key, None)
