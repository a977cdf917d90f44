"""Assembles the frontends and backends of haproxy.cfg for `kubevip import`, each with its inherited `defaults`.

HAProxy calls such a section a proxy. A `Statement` is one line with the lines of its block.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_import._haproxy.directives import KEPT
from kubevip_import._haproxy.syntax import PROXIES
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from kubevip_import._draft import Draft


@frozen(eq=False)
class Proxy:
    """A `frontend`, `backend` or `listen` section.

    It holds the lines that a reader may convert, beginning with those of its defaults. `rules` and `servers` can have
    thousands of lines, so they are separate from `settings` to keep lookups in `settings` fast.
    """

    section: Statement
    settings: Statement
    rules: Statement
    servers: list[Statement]

    @property
    def name(self) -> str:
        """The name that rules use."""
        return self.section.word(1)

    @property
    def is_http(self) -> bool:
        """Whether its mode is `http`."""
        return self.settings.value("mode") == "http"

    @property
    def has_servers(self) -> bool:
        """Whether it names a server."""
        return any(it.word(0) == "server" for it in self.servers)

    @property
    def forwards(self) -> bool:
        """Whether HAProxy has a destination for its clients, even one that cannot be converted."""
        others = ("server-template", "dispatch", "transparent", "option transparent")
        return self.has_servers or any(it.begins(*others) for it in self.section.children)


def list_proxies(root: Statement, draft: Draft) -> tuple[list[Proxy], dict[str, Proxy]]:
    """Return the frontends, and the backends by name. A `listen` is both."""
    proxies: dict[tuple[str, ...], Proxy] = {}
    defaults: dict[str, list[Statement]] = {}
    for section in root.take("defaults", *PROXIES):
        parent = None if section.begins("defaults") else ""
        if "from" in section.words:
            parent = section.words[-1]
        lines = [*(defaults.get(parent, []) if parent is not None else []), *section.children]
        if section.begins("defaults"):
            defaults[""] = defaults[section.word(1)] = lines
        elif (first := proxies.get(section.words[:2])) is None:
            proxies[section.words[:2]] = _make_proxy(section, lines)
        elif [it.words for it in first.section.walk()] == [it.words for it in section.walk()]:
            section.children = []  # an identical copy, from the file of another machine
        else:
            draft.remark_lost(section, "an earlier section has this name and other lines")
    frontends = [it for it in proxies.values() if not it.section.begins("backend")]
    return frontends, {it.name: it for it in proxies.values() if not it.section.begins("frontend")}


def _make_proxy(section: Statement, lines: list[Statement]) -> Proxy:
    servers = [it for it in lines if it.word(0) in ("server", "default-server")]
    kept = [it for it in lines if it.word(0) not in ("server", "default-server") and _is_kept(it)]
    # HAProxy ran these old directives after all other rules.
    kept.sort(key=lambda it: it.written[:1] in (("reqadd",), ("reqrep",), ("rspadd",)))
    settings, rules = (Statement(section.words, section.file, section.line) for _ in range(2))
    for line in kept:
        if line.word(0) in ("acl", "use_backend", "http-request", "redirect"):
            rules.children.append(line)
        else:
            settings.children.append(line)
    return Proxy(section, settings, rules, servers)


def _is_kept(line: Statement) -> bool:
    return any(" ".join(line.words[:length]) in KEPT for length in (1, 2, 3))
