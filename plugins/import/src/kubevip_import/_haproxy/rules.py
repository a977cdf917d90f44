"""Converts the rules of an HAProxy frontend and its backends into kubevip's routes, for `kubevip import`.

The routes keep the order in which HAProxy applies the rules (configuration manual, 4.2): `tcp-request`, `monitor-uri`,
`http-request` and `redirect` of the frontend; then `use_backend` or `default_backend`; then `tcp-request`,
`http-request` and `redirect` of that backend. So each rule of a backend becomes a route of its own before each route
that leads to the backend.

A `Proxy` is a frontend or backend section, and a `Statement` is one line. A `Condition` is a list of alternatives, each
of which is a tuple of tests. The `Draft` collects a remark for each line that is changed or lost.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from kubevip_import._draft import RemarkKind
from kubevip_import._haproxy.answers import LocalResponses
from kubevip_import._haproxy.conditions import (
    ALWAYS,
    Conditions,
    Test,
    all_of,
    list_server_names,
    opposite,
    split_rule,
)
from kubevip_import._haproxy.fields import HeaderChanges
from kubevip_import._haproxy.patterns import REWRITE_ACTIONS, read_rewrites
from kubevip_import._haproxy.sources import read_rejected
from kubevip_import._haproxy.syntax import UnsupportedError

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator, Mapping, Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.binds import Bind
    from kubevip_import._haproxy.conditions import Condition
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._statement import Statement

_HEADER_ACTIONS = ("set-header", "add-header", "del-header")
_MAX_CONDITIONAL_REWRITES = 3  # of one proxy; each doubles the routes
_PATH = ":path"  # stands for the path in a set of header names; see `_list_changed`


@frozen(kw_only=True)
class Route:
    """Sends a request or connection that passes all tests to a backend, or gives it a local response.

    A TCP route without a backend rejects the connection.
    """

    line: Statement
    tests: tuple[Test, ...]
    backend: Proxy | None = None
    answer: Section | None = None
    rewrites: tuple[Section, ...] = ()

    @property
    def needs_server_name(self) -> bool:
        """Whether only clients with a TLS server name can take the route."""
        return any(it.of == "serverName" and not it.is_negated for it in self.tests)


class Rules:
    """The rules that apply to the clients of one port."""

    def __init__(self, frontend: Proxy, bind: Bind, draft: Draft, *, is_http: bool) -> None:
        self._frontend = frontend
        self._bind = bind
        self._draft = draft
        self._is_http = is_http
        self._conditions = {frontend: Conditions(frontend, bind, draft)}
        self._header_rules: dict[Proxy, list[Statement]] = {}
        self._rewrites: dict[Proxy, list[tuple[Condition, list[Section]]]] = {}
        self._backend_routes: dict[Proxy, list[Route]] = {}
        self._rejected = {frontend: self._read_tcp_rules(frontend, has_waited=bool(bind.tls))}
        self._has_waited = not is_http and (bool(bind.tls) or self._waits_for_hello())

    def find_rejected(self, proxy: Proxy) -> Condition:
        """Return the condition under which a proxy ends connections because of their source.

        Example lines are `tcp-request connection reject if { src 10.0.0.0/8 }`.
        """
        return [tests for tests in self._rejected_by(proxy) if not any(it.reads_hello for it in tests)]

    def list_routes(self, targets: Mapping[Statement, Proxy]) -> list[Route]:
        """Return the routes up to the first catch-all route. `targets` maps each rule to its backend.

        A rule is a line such as `use_backend api if { path_beg /api }` or `default_backend web`.
        """
        if self._is_http:
            routes = [*self._list_monitors(), *self._list_answers(self._frontend)]
        else:
            routes = self._list_tcp_refusals(self._frontend)
        for line, backend in targets.items():
            if backend not in self._backend_routes:
                self._backend_routes[backend] = self._list_backend_routes(backend, line)
            with self._report_unsupported(line):
                condition = self._read_condition(self._frontend, line) if line.begins("use_backend") else ALWAYS
                routes += [route for tests in condition for route in self._list_routes_to(backend, tests, line)]

        # A route without tests matches every request, so no request reaches the routes after it.
        end = next((at + 1 for at, it in enumerate(routes) if not it.tests), None)
        return routes[:end]

    def read_header_changes(self, backend: Proxy) -> tuple[HeaderChanges, HeaderChanges]:
        """Return the header changes for the requests to a backend, and for its responses.

        Example lines are `http-request set-header X-Env prod` and `http-response del-header Server`.
        """
        requests = HeaderChanges(self._bind.port)
        responses = HeaderChanges(self._bind.port)
        proxies = list(dict.fromkeys((self._frontend, backend)))
        for line in dict.fromkeys(line for it in proxies for line in self._header_rules.get(it, ())):
            requests.apply(line, split_rule(line)[0], self._draft)
        # HAProxy adds one such header. The last line names it, and the backend's lines count as the later ones.
        forwardfor = [line for it in proxies for line in it.settings.take("option forwardfor")]
        if forwardfor:
            requests.apply_forwardfor(forwardfor[-1], self._draft)
        forwarded = backend.settings.last("option forwarded", "no option forwarded")  # HAProxy ignores a frontend's
        if forwarded and forwarded.begins("option"):
            requests.apply_forwarded(forwarded, self._draft)
        for line, proxy in {line: it for it in reversed(proxies) for line in it.settings.take("http-response")}.items():
            with self._report_unsupported(line):
                if _is_applied(self._conditions_of(proxy).read(line)):
                    responses.apply(line, split_rule(line)[0], self._draft)
        return requests, responses

    def _read_tcp_rules(self, proxy: Proxy, *, has_waited: bool) -> Condition:
        """Return the condition under which the `tcp-request` rules of a proxy end a connection.

        `has_waited` is true if HAProxy has waited for the TLS hello before it applies these rules.
        """
        sees_hello = not self._is_http and bool(proxy.settings.take("tcp-request inspect-delay") or has_waited)
        conditions = self._conditions_of(proxy)
        return read_rejected(proxy, conditions, self._draft, is_frontend=proxy is self._frontend, sees_hello=sees_hello)

    def _waits_for_hello(self) -> bool:
        """Return whether HAProxy waits for the TLS hello before it chooses a backend."""
        settings = self._frontend.settings
        has_rule = settings.take("tcp-request content accept") or self._list_tcp_refusals(self._frontend)
        return bool(has_rule and settings.take("tcp-request inspect-delay"))

    def _list_tcp_refusals(self, proxy: Proxy) -> list[Route]:
        """Return the routes for the connections that a proxy rejects whatever their source."""
        refused = (tests for tests in self._rejected_by(proxy) if all(it.reads_hello for it in tests))
        return [Route(line=proxy.section, tests=tests) for tests in refused]

    def _list_monitors(self) -> Iterator[Route]:
        """Yield the route that answers with status 200 for a line such as `monitor-uri /healthz`."""
        line = self._frontend.settings.last("monitor-uri")
        if line:
            test = Test(of="path", match="is", values=(line.word(1),))
            with self._report_unsupported(line):
                if not line.word(1).startswith("/") or "?" in line.word(1):
                    raise UnsupportedError("expected a path")
                yield Route(
                    line=line, tests=(test,), answer=LocalResponses([self._frontend], self._draft).read_error(200)
                )

    def _list_routes_to(self, backend: Proxy, tests: tuple[Test, ...], line: Statement) -> Iterator[Route]:
        """Yield the routes of requests that pass some tests and are then given to a backend."""
        for own in self._backend_routes[backend]:
            yield from (evolve(own, tests=it) for it in all_of([[tests], [own.tests]]))
        if backend.has_servers or not self._is_http:
            yield from self._add_rewrites(Route(line=line, tests=tests, backend=backend), backend)
        else:
            yield Route(
                line=line, tests=tests, answer=LocalResponses([self._frontend, backend], self._draft).read_error(503)
            )

    def _add_rewrites(self, route: Route, backend: Proxy) -> list[Route]:
        """Return a route for each combination of the conditional rewrites. Routes with more rewrites come first."""
        routes = [route]
        for proxy in dict.fromkeys((self._frontend, backend)):
            for condition, rewrites in self._rewrites.get(proxy, ()):
                before = routes
                routes = list[Route]()
                for plain in before:
                    joined = all_of([[plain.tests], condition])
                    routes += [evolve(plain, tests=it, rewrites=(*plain.rewrites, *rewrites)) for it in joined]
                    if plain.tests not in joined:
                        routes.append(plain)
        return routes

    def _save_rewrite(self, proxy: Proxy, action: Sequence[str], condition: Condition) -> None:
        """Save a rule such as `http-request set-path /v2%[path] if is_old` for `_add_rewrites`."""
        known = self._rewrites[proxy]
        if condition != ALWAYS and sum(it != ALWAYS for it, _ in known) >= _MAX_CONDITIONAL_REWRITES:
            raise UnsupportedError("too many rewrites have conditions; write a route with `rewritePath` for each")
        known.append((condition, read_rewrites(action)))

    def _list_backend_routes(self, backend: Proxy, line: Statement) -> list[Route]:
        """Return the routes for the requests that a backend's own rules deny or redirect."""
        if backend is self._frontend:
            return []
        if not self._is_http:
            return self._list_tcp_refusals(backend)
        refusals = [Route(line=line, tests=it, answer={"status": 403}) for it in self.find_rejected(backend)]
        return refusals + self._list_answers(backend)

    def _list_answers(self, proxy: Proxy) -> list[Route]:
        """Return the routes for a proxy's rules that respond locally. Save its header rules and rewrites for later.

        Such rules are `http-request deny if is_admin` and `redirect scheme https if !{ ssl_fc }`.
        """
        answers = LocalResponses([self._frontend, proxy], self._draft)
        routes = list[Route]()
        self._header_rules[proxy] = []
        self._rewrites[proxy] = []
        for stage in ("http-request", "redirect"):
            undecided = ALWAYS  # `allow` skips the later rules of its stage
            for line in proxy.rules.take(stage):
                with self._report_unsupported(line):
                    action, _ = split_rule(line)
                    condition = all_of([undecided, self._read_condition(proxy, line)])
                    if action == ("http-request", "allow"):
                        undecided = all_of([undecided, opposite(self._read_condition(proxy, line))])
                    elif line.word(1) in _HEADER_ACTIONS:
                        if _is_applied(condition):
                            self._header_rules[proxy].append(line)
                    elif condition and line.word(1) in REWRITE_ACTIONS:
                        self._save_rewrite(proxy, action, condition)
                    elif condition:
                        answer = answers.read_action(action)
                        self._check_redirect(proxy, answer)
                        routes += [Route(line=line, tests=it, answer=answer) for it in condition]
            if stage == "http-request":
                routes += self._list_statistics(proxy)
        return routes

    def _check_redirect(self, proxy: Proxy, answer: Section) -> None:
        """Raise `UnsupportedError` if a redirect reuses a host or a path that an earlier rule has changed."""
        changed = self._list_changed(proxy)
        if "scheme" in answer and "host" in changed:
            raise UnsupportedError("kubevip redirects to the host that the client named")
        if answer.keys() & {"scheme", "keepPath"} and _PATH in changed:
            raise UnsupportedError("kubevip redirects to the path that the client named")

    def _list_statistics(self, proxy: Proxy) -> list[Route]:
        """Refuse requests for HAProxy's statistics page, because these requests never reached a backend before.

        The page is enabled by a line such as `stats uri /stats`.
        """
        line = proxy.settings.last("stats uri") or proxy.settings.last("stats enable", "stats auth")
        if line is None:
            return []
        path, has_query, query = (line.word(2) if line.begins("stats uri") else "/haproxy?stats").partition("?")
        if not path.startswith("/"):
            self._draft.remark(RemarkKind.LEFT_OUT, line, "no path begins like this, so HAProxy never shows the page")
            return []
        self._draft.remark(RemarkKind.CHANGED, line, "requests for this page are refused; see observers.web")
        tests = [Test(of="path", match="is" if has_query else "begins", values=(path,))]
        if has_query:
            tests.append(Test(of="query", match="begins", values=(query,)))
        tests.append(Test(of="method", match="is", values=("GET", "HEAD", "POST")))
        return [Route(line=line, tests=tuple(tests), answer={"status": 403})]

    def _list_changed(self, proxy: Proxy) -> set[str]:
        """Return the lower-case names of the headers that earlier rules change, plus `_PATH` after a rewrite."""
        proxies = (self._frontend, proxy)
        names = {it.word(2).lower() for own in proxies for it in self._header_rules.get(own, ())}
        return names | {_PATH for own in proxies if self._rewrites.get(own)}

    def _read_condition(self, proxy: Proxy, line: Statement) -> Condition:
        """Return the condition of a rule, if kubevip can test it on the request as the client sent it."""
        condition = self._conditions_of(proxy).read(line)
        changed = self._list_changed(proxy)
        for test in (it for tests in condition for it in tests):
            if test.reads_hello == self._is_http:
                raise UnsupportedError("TCP is routed by the server name of TLS, HTTP by what the request says")
            if {"host": "host", "path": _PATH}.get(test.of, test.field.lower()) in changed:
                raise UnsupportedError("kubevip tests a request as the client sent it, and an earlier rule changes it")
            if _matches_connect_or_h2c(test) and (test.is_negated or not line.begins("http-request deny")):
                raise UnsupportedError("kubevip passes on neither CONNECT nor an upgrade to h2c")
        return condition if self._is_http else self._keep_routable(condition, line)

    def _keep_routable(self, condition: Condition, line: Statement) -> Condition:
        """Return the alternatives that TCP routes can express, and report the others as lost."""
        if any(condition) and not self._has_waited:
            reason = "without `tcp-request inspect-delay` and `tcp-request content accept`, HAProxy waits for no hello"
            self._draft.remark(RemarkKind.LOST, line, reason)
        kept: Condition = []
        for tests in condition:
            with self._report_unsupported(line):
                for test in tests:
                    list_server_names(test)  # raises if no route can match them
                kept.append(tests)
        return kept

    def _conditions_of(self, proxy: Proxy) -> Conditions:
        if proxy not in self._conditions:
            self._conditions[proxy] = Conditions(proxy, self._bind, self._draft)
        return self._conditions[proxy]

    def _rejected_by(self, proxy: Proxy) -> Condition:
        if proxy not in self._rejected:
            self._rejected[proxy] = self._read_tcp_rules(proxy, has_waited=self._has_waited)
        return self._rejected[proxy]

    @contextlib.contextmanager
    def _report_unsupported(self, line: Statement) -> Generator[None]:
        """Turn an `UnsupportedError` in the block into a remark that `line` is lost."""
        try:
            yield
        except UnsupportedError as error:
            self._draft.remark(RemarkKind.LOST, line, str(error))


def list_targets(frontend: Proxy, backends: Mapping[str, Proxy], draft: Draft) -> dict[Statement, Proxy]:
    """Return the backend of each `use_backend`, and last the default backend, if there is one.

    Example lines are `use_backend api if is_api` and `default_backend web`. A `listen` section is its own default
    backend.
    """
    targets: dict[Statement, Proxy] = {}
    default = frontend.settings.last("default_backend")
    for line in (*frontend.rules.take("use_backend"), *([default] if default else [])):
        if line.word(1) in backends:
            targets[line] = backends[line.word(1)]
        else:
            draft.remark_lost(line, "no backend has this name")
    if default is None and frontend.section.begins("listen"):
        targets[frontend.section] = frontend
    return targets


def _matches_connect_or_h2c(test: Test) -> bool:
    """Return whether a test looks for CONNECT or for an upgrade to h2c, which kubevip does not forward."""
    values = {it.lower() for it in test.values}
    return (test.of == "method" and "connect" in values) or (test.field.lower() == "upgrade" and "h2c" in values)


def _is_applied(condition: Condition) -> bool:
    """Return True if a header rule applies to all messages, and False if it applies to none."""
    if condition and condition != ALWAYS:
        raise UnsupportedError("kubevip changes headers without conditions")
    return bool(condition)
