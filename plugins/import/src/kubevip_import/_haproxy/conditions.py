"""Converts HAProxy's ACLs and rule conditions (its manual, 7.1 to 7.4) into route tests, for `kubevip import`.

A condition becomes a list of alternatives (disjunctive normal form). It is true if all tests of one alternative pass,
so each alternative can become a route. An ACL that has the same result for all clients of a port, such as `ssl_fc`, is
evaluated during the import. A `Proxy` is a frontend or backend section, and a `Statement` is one line.
"""

from __future__ import annotations

import itertools
import math
import re
from collections import defaultdict
from ipaddress import ip_network
from pathlib import Path
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip.errors import ConfigError
from kubevip_import._draft import RemarkKind, without_empty
from kubevip_import._files import read_file
from kubevip_import._haproxy.patterns import count_groups
from kubevip_import._haproxy.syntax import UnsupportedError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.binds import Bind
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._statement import Statement

#: kubevip's key for each HAProxy match method: the word after `-m`, or the suffix of a fetch such as `path_beg`.
MATCHES = {
    "str": "is",
    "beg": "begins",
    "end": "ends",
    "sub": "contains",
    "dom": "hasLabels",
    "found": "begins",
    "reg": "matches",
}
#: The part of a request that kubevip tests, for each of HAProxy's fetches. "" marks a fetch whose result is the
#: same for all clients of a port.
FETCHES = {
    "path": "path",
    "url": "path",
    "method": "method",
    "src": "source",
    "hdr": "field",
    "req.hdr": "field",
    "req.ssl_sni": "serverName",
    "req_ssl_sni": "serverName",
    "ssl_fc_sni": "serverName",
    "req.ssl_hello_type": "hello",
    "req_ssl_hello_type": "hello",
    "req.ssl_ver": "hello",
    "req_ssl_ver": "hello",
    "ssl_fc": "",
    "dst_port": "",
    "always_true": "",
    "always_false": "",
}
PREDEFINED = {
    "TRUE": "always_true",
    "FALSE": "always_false",
    "LOCALHOST": "src 127.0.0.0/8 ::1",
    **{f"METH_{it}": f"method {it}" for it in ("DELETE", "HEAD", "OPTIONS", "POST", "PUT")},
    "METH_GET": "method GET HEAD",
}
_UNSUPPORTED_PREDEFINED = (
    *("HTTP", "HTTP_1.0", "HTTP_1.1", "HTTP_2.0", "HTTP_CONTENT", "HTTP_URL_ABS", "HTTP_URL_SLASH", "HTTP_URL_STAR"),
    *("METH_CONNECT", "METH_TRACE", "RDP_COOKIE", "REQ_CONTENT", "WAIT_END"),
)
#: The first word of an ACL, such as `path_beg` or `hdr_end(host),lower`.
_CRITERION = re.compile(
    r"(?P<fetch>[\w.]+?)(?:_(?P<match>beg|end|sub|dom|reg))?(?:\((?P<field>[\w-]*)\))?(?P<lower>,lower)?"
)
_MAX_ALTERNATIVES = 1000
_SERVER_NAME = re.compile(r"(\*\.?)?[a-z0-9_-]+(\.[a-z0-9_-]+)*")
#: The comparisons of `req.ssl_hello_type`, and those of `req.ssl_ver`, that every TLS client passes.
#: `req.ssl_ver 2:3.1` is not among them: HAProxy reads 3.3 from the hello of TLS 1.2 and later.
_ANY_HELLO_TYPE = re.compile(r"-m found|(-m (int|str) )?(1|eq 1|ge 1|gt 0)")
_ANY_VERSION = re.compile(r"-m found|(gt [0-2]|ge [1-3])(\.0)?|[1-3](\.0)?:(3\.[3-9]|4(\.0)?)?")


@frozen(kw_only=True)
class Test:
    """One entry of a route's `when`. `of` may also be "serverName", or "hello": the client has begun TLS."""

    of: str  # what is tested, such as "path"; "field" means an HTTP header
    match: str  # how the values are compared, such as "is" or "begins"
    values: tuple[str, ...]
    field: str = ""  # the name of the header
    ignores_case: bool = False
    is_negated: bool = False

    @property
    def reads_hello(self) -> bool:
        """Whether the result depends on the client's TLS hello."""
        return self.of in ("hello", "serverName")

    def write(self) -> Section:
        """Return the test as the configuration has it."""
        keys = {"of": self.of, "field": self.field, self.match: list(self.values)}
        return without_empty(keys | {"ignoreCase": self.ignores_case, "negate": self.is_negated})


Condition = list[tuple[Test, ...]]
ALWAYS: Condition = [()]  # one alternative, which has no test that could fail
NEVER: Condition = []  # no alternative
HELLO = Test(of="hello", match="is", values=("1",))


def all_of(conditions: Iterable[Condition]) -> Condition:
    """Return the logical AND of some conditions.

    For example, `(a or b) and c` becomes the alternatives `a and c` and `b and c`. An alternative that contains both a
    test and its negation is dropped.

    :raises UnsupportedError: when it has too many alternatives.
    """
    factors = list(conditions)
    if math.prod(map(len, factors)) > _MAX_ALTERNATIVES:
        raise UnsupportedError(f"this needs more than {_MAX_ALTERNATIVES} routes")
    joined = (dict.fromkeys(itertools.chain(*parts)) for parts in itertools.product(*factors))
    possible = (tests for tests in joined if not any(_negate(it) in tests for it in tests))
    return list(dict.fromkeys(tuple(merge(tests, is_negated=True)) for tests in possible))


def merge(tests: Iterable[Test], *, is_negated: bool) -> list[Test]:
    """Combine the tests that differ only in their values, among those whose negation equals `is_negated`.

    This preserves the meaning of negated tests that are joined by AND, and of plain tests that are joined by OR.
    """
    merged: dict[Test, list[str]] = {}
    for test in tests:
        if test.is_negated == is_negated:
            merged.setdefault(evolve(test, values=()), []).extend(test.values)
        else:
            merged[test] = list(test.values)
    return [evolve(test, values=tuple(values)) for test, values in merged.items()]


def opposite(condition: Condition) -> Condition:
    """Return the negation of a condition: in each alternative, at least one test fails."""
    return all_of([(_negate(test),) for test in tests] for tests in condition)


def _negate(test: Test) -> Test:
    return evolve(test, is_negated=not test.is_negated)


def list_server_names(test: Test) -> list[str]:
    """Return the TLS server names that a test looks for. `req.ssl_sni -m end .example.com` gives `["*.example.com"]`.

    :raises UnsupportedError: when a TCP route cannot match these names.
    """
    if test.of != "serverName":
        return []
    if test.match == "begins" and "" in test.values:  # -m found
        return ["*"]
    names = [("*" if test.match == "ends" else "") + (it.lower() if test.ignores_case else it) for it in test.values]
    if test.match not in ("is", "ends") or not all(map(_SERVER_NAME.fullmatch, names)):
        raise UnsupportedError("TCP is routed by a server name, or by its end")
    return names


def split_rule(line: Statement) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the words of a rule's action, and those of its condition with the `if` or `unless`.

    For example, `http-request deny if is_admin` is split into `http-request deny` and `if is_admin`.
    """
    start = next((at for at, word in enumerate(line.words) if word in ("if", "unless")), len(line.words))
    return line.words[:start], line.words[start:]


class Conditions:
    """Reads the conditions of one proxy for the clients of one port."""

    def __init__(self, proxy: Proxy, bind: Bind, draft: Draft) -> None:
        self._bind = bind
        self._draft = draft
        self._acls = defaultdict[str, list["Statement"]](list)
        for line in proxy.rules.children:
            if line.word(0) == "acl":
                self._acls[line.word(1)].append(line)

    def read(self, line: Statement) -> Condition:
        """Return the condition of a rule.

        For example, `use_backend api if is_api !is_old or is_test` has two alternatives: `is_api` and not `is_old`; and
        `is_test`.

        :raises UnsupportedError: when kubevip cannot test it.
        """
        _, words = split_rule(line)
        if not words:
            return ALWAYS
        alternatives: list[list[Condition]] = [[]]
        rest = iter(words[1:])
        is_negated = False
        for word in rest:
            name = word.lstrip("!")
            is_negated ^= (len(word) - len(name)) % 2 == 1  # each "!" negates once
            if name.lower() in ("or", "||"):
                alternatives.append([])
            elif name:
                term = self._read_term(name, rest, line)
                alternatives[-1].append(opposite(term) if is_negated else term)
                is_negated = False
        if not all(alternatives):
            raise UnsupportedError("expected a condition")
        condition = [tests for terms in alternatives for tests in all_of(terms)]
        if words[0] == "unless":
            return opposite(condition)
        return ALWAYS if () in condition else condition

    def _read_term(self, name: str, rest: Iterable[str], line: Statement) -> Condition:
        """Return the condition of a named ACL, or of an anonymous ACL in braces, whose words come from `rest`.

        Examples are `is_api` and `{ path_beg /api }`. Several `acl` lines with the same name are alternatives.
        """
        if name == "{":
            return self._read_acl([*itertools.takewhile(lambda it: it != "}", rest)], line)
        if name not in self._acls:
            if name == "WAIT_END" and line.begins("tcp-request content reject"):
                self._draft.remark(RemarkKind.CHANGED, line, "kubevip rejects these clients without this delay")
                return ALWAYS
            if name in _UNSUPPORTED_PREDEFINED:
                raise UnsupportedError(f"kubevip cannot test the predefined ACL {name}")
            if name not in PREDEFINED:
                raise UnsupportedError("no ACL has this name")
            return self._read_acl(PREDEFINED[name].split(), line)
        for acl in self._acls[name]:
            acl.is_handled = True
        condition = [tests for acl in self._acls[name] for tests in self._read_acl(acl.words[2:], acl)]
        return ALWAYS if () in condition else [(it,) for it in merge(itertools.chain(*condition), is_negated=False)]

    def _read_acl(self, words: Sequence[str], line: Statement) -> Condition:
        """Return the condition of one ACL: a fetch such as `path_beg`, its flags, and its values.

        For the line `acl is_api path_beg -i /api /v1`, `words` is `path_beg -i /api /v1`.
        """
        found = _CRITERION.fullmatch(words[0]) if words else None
        if found is None or found["fetch"] not in FETCHES:
            raise UnsupportedError("kubevip tests host, path, method, headers, the source, and the server name of TLS")
        fetch = found["fetch"]
        of = FETCHES[found["fetch"]]
        field = found["field"] or ""
        if of == "hello":
            return _read_hello(fetch, words[1:])
        match, ignores_case, values = self._read_flags_and_values(list(words[1:]), found["match"] or "str", line)
        if not of:
            return ALWAYS if self._evaluate_constant(fetch, match, values) else NEVER
        if of == "serverName" and (fetch == "ssl_fc_sni") != bool(self._bind.tls):
            return NEVER  # HAProxy sees the raw ClientHello only with TLS passthrough

        # With `,lower` and without `-i`, HAProxy converts the request's text to lower case, but not the values.
        needs_lower_case = bool(found["lower"]) and not ignores_case
        if match == "reg":
            _check_patterns(values, needs_lower_case=needs_lower_case)
        if needs_lower_case:
            values = [it for it in values if it == it.lower()]
            ignores_case = True
        if match == "found":
            values = [""]
        if (of == "field") != bool(field) or (of in ("source", "method") and match != "str"):
            raise UnsupportedError("kubevip cannot test this in this way")
        if of == "source":
            values = _read_networks(values)
        if of == "path":
            texts = [it.replace("?", "") for it in values] if match == "reg" else values
            self._check_paths(texts, line, is_exact=fetch == "path" or match == "beg")
        if field.lower() == "host":
            of = "host"
            field = ""
        test = Test(of=of, field=field, match=MATCHES[match], values=tuple(values), ignores_case=ignores_case)
        return [(test,)] if values else NEVER

    def _read_flags_and_values(self, words: list[str], match: str, line: Statement) -> tuple[str, bool, list[str]]:
        """Return an ACL's match method, whether it ignores case, and its values.

        For example, `-i -m beg /api /v1` gives `("beg", True, ["/api", "/v1"])`.
        """
        ignores_case = False
        values = list[str]()
        while words and words[0].startswith("-") and (flag := words.pop(0)) != "--":
            if flag == "-i" and not values:
                ignores_case = True
            elif flag == "-m" and words and words[0] in MATCHES:
                match = words.pop(0)
            elif flag == "-f" and words:
                values += self._read_list(words.pop(0), line)
            else:
                raise UnsupportedError("kubevip matches the whole, a beginning, an end, a part, labels, or a pattern")
        return match, ignores_case, values + words

    def _read_list(self, path: str, line: Statement) -> list[str]:
        """Return the values in the file that an ACL names with `-f /etc/haproxy/blocked.lst`."""
        try:
            text = read_file(Path(".", path).absolute()).text
        except ConfigError:
            raise UnsupportedError("the file of its values cannot be read") from None
        self._draft.remark(RemarkKind.CHANGED, line, "the values of this file are copied")
        return [it.lstrip() for it in text.split("\n") if it.strip() and not it.startswith("#")]

    def _evaluate_constant(self, fetch: str, match: str, values: list[str]) -> bool:
        """Evaluate an ACL that has the same result for all clients of the port, such as `dst_port 80:89`."""
        ranges = [re.fullmatch(r"([0-9]{1,5})(?::([0-9]{1,5}))?", it) for it in values]
        if match != "str" or not all(ranges) or (fetch == "dst_port") != bool(values):
            raise UnsupportedError("kubevip cannot test this in this way")
        if fetch == "dst_port":
            return any(int(it[1]) <= self._bind.port <= int(it[2] or it[1]) for it in ranges if it)
        return bool(self._bind.tls) if fetch == "ssl_fc" else fetch == "always_true"

    def _check_paths(self, values: list[str], line: Statement, *, is_exact: bool) -> None:
        """Raise `UnsupportedError` for paths that kubevip would never see, because it normalizes a path first."""
        if not is_exact or any(re.search(r"[%?]|//|/\.\.?/", it) for it in values):
            raise UnsupportedError("kubevip tests the path without its query, and after `%61` and `..` are resolved")
        reason = "kubevip decodes escapes such as `%61` and resolves `..` in a path before it tests this condition"
        self._draft.remark(RemarkKind.CHANGED, line, reason)


def _check_patterns(patterns: Sequence[str], *, needs_lower_case: bool) -> None:
    """Raise `UnsupportedError` unless kubevip can use all of these regular expressions."""
    for pattern in patterns:
        count_groups(pattern)  # raises if Python cannot compile the pattern
        if needs_lower_case and pattern != pattern.lower():
            raise UnsupportedError("kubevip cannot test this in this way")


def _read_hello(fetch: str, words: Sequence[str]) -> Condition:
    """Return the condition for `req.ssl_hello_type 1` or `req.ssl_ver gt 0`, which test for a TLS ClientHello."""
    comparisons = _ANY_VERSION if fetch.endswith("ssl_ver") else _ANY_HELLO_TYPE
    if not comparisons.fullmatch(" ".join(it for it in words if it not in ("-i", "--"))):
        raise UnsupportedError("kubevip tests only whether a client sends a TLS hello, as `req.ssl_hello_type 1` does")
    return [(HELLO,)]


def _read_networks(values: list[str]) -> list[str]:
    """Return the networks of an ACL such as `src 10.0.0.0/8 192.0.2.7`."""
    try:
        return [str(ip_network(it, strict=False)) for it in values]
    except ValueError:
        raise UnsupportedError("expected addresses or networks") from None
