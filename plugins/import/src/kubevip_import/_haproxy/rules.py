"""Converts a frontend's rules: routes by host, path and server name, allowed clients, redirects and header fields."""

from __future__ import annotations

import itertools
import re
from ipaddress import ip_network
from typing import TYPE_CHECKING

from kubevip_import._draft import Fate, without_empty

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.backends import Pool
    from kubevip_import._statement import Statement

#: The key of a route by HAProxy's way to test it, and whether the value is the end of a name.
_TESTS = {
    r"(req\.)?hdr(_dom)?\(host\)(,lower)?": ("host", False),
    r"(req\.)?hdr_end\(host\)|(req\.)?hdr\(host\) -m end": ("host", True),
    r"path_beg|path -m beg": ("path", False),
    r"req[._]ssl_sni": ("serverName", False),
    r"req[._]ssl_sni -m end": ("serverName", True),
    r"src": ("source", False),
}
_NAME = re.compile(r"(\*\.)?[a-z0-9_-]+(\.[a-z0-9_-]+)*")
_ALWAYS_SET = re.compile(r"x-forwarded-(for|host|port|proto)", re.IGNORECASE)
_MOST_ROUTES = 1000  # of one rule


class Rules:
    """The rules of one frontend."""

    def __init__(self, frontend: Statement, draft: Draft) -> None:
        self._frontend, self._draft = frontend, draft
        self._lines: list[Statement] = []

    def list_targets(self, backends: Mapping[str, Statement]) -> list[tuple[Statement, Section]]:
        """Return each route with its backend; last the default backend, if there is one, with an empty route."""
        frontend, targets = self._frontend, list[tuple["Statement", "Section"]]()
        default = frontend.last("default_backend")
        for line in frontend.take("use_backend"):
            routes = self._read_condition(line.words[3:]) if line.word(2) == "if" else []
            if not line.words[2:]:
                default = line
            elif not routes or any("source" in it for it in routes):
                self._draft.lose(line, "kubevip routes by host, by the beginning of the path, and by the server name")
            elif line.word(1) not in backends:
                self._draft.lose(line, "no backend has this name")
            else:
                targets += [(backends[line.word(1)], route) for route in routes]
                self._lines.append(line)
        if default and default.word(1) in backends:
            targets.append((backends[default.word(1)], {}))
        elif default:
            self._draft.lose(default, "no backend has this name")
        elif any(it.begins("server") for it in frontend.children):
            targets.append((frontend, {}))
        return targets

    def make_routes(self, pools: Sequence[tuple[Pool, Section]], *, is_http: bool) -> list[Section]:
        """Return the key `routes`. Without a route of its own, the default gets the backends that no route names."""
        routes = {str(route): route | {"backends": pool.endpoints} for pool, route in reversed(pools) if route}
        found = [it for it in reversed(routes.values()) if ("serverName" in it) != is_http]
        named = {endpoint for route in found for endpoint in route["backends"]}
        shared = [pool for pool, route in pools if not route and named.intersection(pool.endpoints)]
        for line in self._lines:
            if len(found) < len(routes):
                self._draft.remark(Fate.LOST, line, "HTTP is routed by host and path, TCP by the server name")
            elif shared and not is_http:
                self._draft.remark(Fate.LOST, line, "a server that a route names gets no connections of the default")
            elif any("path" in it or "*" in str(it) for it in found):
                self._draft.remark(Fate.CHANGED, line, "the most special route wins, and paths match whole segments")
        return found + [{"path": "/", "backends": pool.endpoints} for pool in shared if is_http]

    def read_filters(self, backend: Statement, *, is_http: bool) -> Section:
        """Return the keys for allowed clients, the redirect to HTTPS and header fields; other rules stay unhandled."""
        keys: Section = {}
        for line in dict.fromkeys((*self._frontend.children, *backend.children)):
            text = " ".join(line.words)
            if re.fullmatch(r"tcp-request content accept if \{ req[._]ssl_hello_type 1 \}", text):
                line.is_handled = True
            elif line.begins("tcp-request connection reject", "tcp-request content reject", "http-request deny"):
                if "sourceRanges" not in keys and (ranges := self._read_allowed(line)):
                    keys["sourceRanges"], line.is_handled = ranges, True
            elif is_http and re.fullmatch(
                r"(http-request )?redirect scheme https( code 30[1278])?( if ! ?\{ ssl_fc \}| unless \{ ssl_fc \})?",
                text,
            ):
                keys["redirectToHttps"], line.is_handled = True, True
            elif is_http and line.word(0) in ("http-request", "http-response"):
                self._read_field(line, keys)
        return keys

    def _read_field(self, line: Statement, keys: Section) -> None:
        action, name, value = line.word(1), line.word(2), line.word(3)
        key = "requestHeaders" if line.begins("http-request") else "responseHeaders"
        if action not in ("set-header", "add-header", "del-header"):
            return
        if (
            key == "requestHeaders"
            and action != "del-header"
            and _ALWAYS_SET.fullmatch(name)
            and (line.words[4:] or "%" in value)
        ):
            self._draft.remark(Fate.LEFT_OUT, line, "kubevip sets this field itself")
        elif action == "del-header" and len(line.words) == 3:
            keys.setdefault(key, {}).setdefault("remove", []).append(name)
        elif action != "del-header" and len(line.words) == 4 and "%" not in value:
            keys.setdefault(key, {}).setdefault("set", {})[name] = value
        else:
            self._draft.lose(line, "kubevip sets fields to plain text, and without conditions")
        line.is_handled = True

    def _read_allowed(self, line: Statement) -> list[str]:
        """Return the networks of a rule that refuses all other clients; empty for any other rule."""
        found = re.search(r" (?:if ! ?|unless )(\S+|\{ [^{}]+ \})$", " ".join(line.words))
        tests = self._read_condition(found[1].split()) if found else []
        try:
            return [str(ip_network(it.get("source", ""), strict=False)) for it in tests]
        except ValueError:
            return []

    def _read_condition(self, words: Sequence[str]) -> list[Section]:
        """Return the routes of which a request has to match one; empty if kubevip cannot test that."""
        routes: list[Section] = []
        for alternative in re.split(r" (?:or|OR|\|\|) ", " ".join(words)):
            terms = [list(self._read_term(term)) for term in re.findall(r"\{ [^{}]+ \}|\S+", alternative)]
            keys = [{key for key, _ in term} for term in terms]
            if (
                not terms
                or any(not term or ("", "") in term for term in terms)
                or len(set[str]().union(*keys)) < len(terms)
            ):
                return []
            routes += [without_empty(dict(it)) for it in itertools.islice(itertools.product(*terms), _MOST_ROUTES)]
        return routes if len(routes) < _MOST_ROUTES else []

    def _read_term(self, term: str) -> Iterator[tuple[str, str]]:
        """Yield key and value of each way to satisfy an ACL; ("", "") for one that kubevip cannot test."""
        definitions = [it for it in self._frontend.children if it.words[:2] == ("acl", term)]
        for words in [term.split()[1:-1]] if term.startswith("{") else [it.words[2:] for it in definitions]:
            found = re.fullmatch(r"(\S+(?: -m \w+)?) (.+)", " ".join(word for word in words if word != "-i"))
            test = found and next(
                (it for way, it in _TESTS.items() if re.fullmatch(way, found[1], re.IGNORECASE)), None
            )
            if not found or not test:
                yield "", ""
                continue
            key, is_end = test
            for value in found[2].split():
                if key in ("host", "serverName"):
                    name = value.lower().partition(":")[0]
                    names = (
                        [f"*{name}"] if is_end and name.startswith(".") else [name, f"*.{name}"] if is_end else [name]
                    )
                    yield from ((key, it) if _NAME.fullmatch(it) and it[0] != "-" else ("", "") for it in names)
                else:
                    yield (key, value) if key == "source" or value.startswith("/") else ("", "")
        for definition in definitions:
            definition.is_handled = True
