"""Finds the lost lines of haproxy.cfg that kept clients out, for `kubevip import`.

The result of the import must not serve a client that HAProxy refused. If such a line is lost, the result therefore gets
a marker, for which kubevip refuses the file. A needless marker costs the user a moment, and a missing one exposes a
server. So a rule with an unknown action counts as a restriction.

A `Statement` is one line, a `Proxy` is a frontend or backend section, and a `Remark` says why a line is lost.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from kubevip_import._draft import Remark
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._statement import Statement

#: The directives of rules, each with the position of the rule's action.
_ACTION_AT = {
    **dict.fromkeys(("http-request", "http-response", "http-after-response", "quic-initial"), 1),
    **dict.fromkeys(("tcp-request", "tcp-response"), 2),
}
#: The beginnings of the actions that stop no request. All others may: `deny`, `auth`, `redirect`, `lua.check`, ...
_PASSING_ACTIONS = (
    *("accept", "allow", "add-", "del-", "replace-", "set-", "unset-", "track-sc", "sc-", "cache-", "capture", "do-"),
    *("disable-l7-retry", "early-hint", "normalize-uri", "pause", "strict-mode", "switch-mode", "wait-for-"),
)
#: The other directives that keep requests from the servers.
_REFUSING = (
    *("redirect", "disabled", "reqdeny", "reqideny", "reqtarpit", "reqitarpit", "rspdeny", "rspideny"),
    *("filter spoe", "option http-restrict-req-hdr-names"),
)
#: The lines that keep a client's header from the servers, which may believe it.
_REMOVING = ("http-request del-header", "reqdel", "reqidel")
#: The lines that refuse nobody, but change what the refusing rules test, or which of them apply.
_PREPARING = (
    *(".if", ".elif", ".else", "reqrep", "reqirep", "http-request set-method", "http-request normalize-uri"),
    *(f"http-request {verb}-{part}" for verb in ("set", "replace") for part in ("path", "pathq", "query", "uri")),
)
_CHOOSING = ("use_backend", "default_backend", "reqsetbe", "reqisetbe")
#: The lines that let a client's identity decide where its request goes, or what a server believes.
_PASSING_IDENTITY_ON = (*_CHOOSING, "use-server", "http-request set-header", "http-request replace-header")
#: The fetches that tell who a client is.
_IDENTITY = re.compile(r"\b(src|ssl_c_\w+|ssl_fc_has_crt|http_auth\w*|jwt_\w+|LOCALHOST)\b")


class Restrictions:
    """The lines of all files that keep clients out. `root` has the sections as its children."""

    def __init__(self, root: Statement, backends: Mapping[str, Proxy]) -> None:
        self._lines = {(it.file, it.line): it for it in root.walk()}
        refusals = [it for it in self._lines.values() if _refuses(it)]
        self._has_refusals = bool(refusals)
        self._words_of_refusals = {word.lstrip("!") for it in refusals for word in it.words}
        self._acls = defaultdict[str, list[str]](list)  # the words of all ACLs with a name
        for line in self._lines.values():
            if line.begins("acl"):
                self._acls[line.word(1)] += line.words[2:]
        self._backends = backends
        self._closed = {name for name, it in backends.items() if has_restriction(it) or not it.forwards}

    def select_lost(self, remarks: Iterable[Remark]) -> list[Remark]:
        """Return one remark for each lost line without which kubevip would serve clients that HAProxy refused."""
        selected: dict[tuple[str, int], Remark] = {}
        for remark in remarks:
            place = remark.file, remark.line
            opens = remark.opens_access
            if opens is None:
                opens = remark.kind is RemarkKind.LOST and place in self._lines and self._restricts(self._lines[place])
            if opens:
                selected.setdefault(place, remark)
        return [selected[place] for place in sorted(selected)]

    def _restricts(self, line: Statement) -> bool:
        if _refuses(line) or line.begins(*_REMOVING):
            return True
        if line.begins("acl"):
            return line.word(1) in self._words_of_refusals
        if line.begins(*_PREPARING) or _action_of(line) == "set-src":
            return self._has_refusals
        if line.begins(*_CHOOSING) and self._leads_to_closed_backend(line):
            return True
        return line.begins(*_PASSING_IDENTITY_ON) and self._uses_identity(line)

    def _leads_to_closed_backend(self, line: Statement) -> bool:
        """Return whether a line may choose a backend that refuses clients. Without the line, another one gets them."""
        name = line.word(2 if line.begins("reqsetbe", "reqisetbe") else 1)
        return name in self._closed if name in self._backends else bool(self._closed)  # an expression may give any name

    def _uses_identity(self, line: Statement) -> bool:
        of_acls = (word for name in line.words for word in self._acls.get(name.lstrip("!"), ()))
        return any(_IDENTITY.search(word) for word in (*line.words[2:], *of_acls))


def has_restriction(proxy: Proxy) -> bool:
    """Return whether a proxy has a line that keeps clients out."""
    return any(map(_refuses, (*proxy.section.children, *proxy.settings.children, *proxy.rules.children)))


def _refuses(line: Statement) -> bool:
    """Return whether a line keeps some connections or requests from the servers, or their responses from clients."""
    if action := _action_of(line):
        return not action.startswith(_PASSING_ACTIONS)
    return line.begins(*_REFUSING) or (line.begins("filter") and line.word(1).startswith("lua."))


def _action_of(line: Statement) -> str:
    """Return the action of a rule, such as "reject" for `tcp-request content reject`; "" for any other line."""
    if line.word(0) not in _ACTION_AT or line.word(1) == "inspect-delay":
        return ""
    return line.word(_ACTION_AT[line.word(0)])
