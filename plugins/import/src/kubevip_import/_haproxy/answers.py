"""Converts the responses that HAProxy generates itself, for `kubevip import`: denials, redirects and error pages.

In kubevip, such a response is the key `answer` of a route, or an entry of `errorPages`. A `Proxy` is a frontend or
backend section of haproxy.cfg, a `Statement` is one line, and a `Section` is a mapping of the YAML output. The `Draft`
collects a remark for each line that cannot be converted exactly.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip.errors import ConfigError
from kubevip_import._draft import RemarkKind, without_empty
from kubevip_import._files import read_file
from kubevip_import._haproxy.syntax import UnsupportedError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_import._draft import Draft, Section
    from kubevip_import._haproxy.proxies import Proxy
    from kubevip_import._statement import Statement

_ERROR_PAGE_STATUSES = (400, 403, 408, 502, 503, 504)  # the statuses for which kubevip accepts an error page
_RESPONSE = re.compile(r"HTTP/1\.[01] (?P<status>[2-5][0-9][0-9])(?P<head>.*?)\n\n(?P<body>.*)", re.DOTALL)
#: An error file with any other header cannot be converted, because an error page has only a status, a type and a text.
_ALLOWED_HEADERS = {"content-type", "content-length", "cache-control", "connection"}
_UNSUPPORTED_ACTION = "kubevip answers with a status and a plain text, or redirects to a plain URL"


class LocalResponses:
    """The responses that some proxies generate themselves. A later proxy's error pages override earlier ones."""

    def __init__(self, proxies: Sequence[Proxy], draft: Draft) -> None:
        self._draft = draft
        # The `errorfile STATUS PATH` lines, by status.
        self._error_files = {
            line.word(1): line for it in proxies for line in it.settings.children if line.begins("errorfile")
        }

    def read_action(self, words: Sequence[str]) -> Section:
        """Return the key `answer` for the action of a rule. `words` is the rule without its condition.

        For example, `http-request redirect scheme https code 301` becomes `{status: 301, scheme: https}`, and
        `http-request deny deny_status 429` becomes `{status: 429}`.

        :raises UnsupportedError: when kubevip has no such answer.
        """
        action, status, arguments = _split_action(words)
        if action == "deny" and not arguments:
            return self.read_error(int(status or 403))

        if action == "return" and set(arguments) in (set(), {"content-type", "string"}):
            body = {"text": arguments.get("string"), "contentType": arguments.get("content-type")}
            return without_empty({"status": int(status or 200), **body})

        # HAProxy expands variables such as `%[path]` in `http-request redirect`, but not in a bare `redirect`.
        has_variables = words[0] != "redirect" and any("%" in word for word in words)
        if action == "redirect" and not has_variables:
            target = _read_redirect(arguments)
            if target:
                return {"status": int(status or 302), **target}
        raise UnsupportedError(_UNSUPPORTED_ACTION)

    def read_error(self, status: int) -> Section:
        """Return the key `answer` for an error status, with the text of its `errorfile` if there is one."""
        return self._read_page(self._error_files.get(str(status))) or {"status": status}

    def read_pages(self) -> list[Section]:
        """Return the key `errorPages`, from lines such as `errorfile 503 /etc/haproxy/503.http`."""
        pages: list[Section] = []
        for status in _ERROR_PAGE_STATUSES:
            line = self._error_files.get(str(status))
            page = self._read_page(line)
            if line and page.get("status", status) != status:
                self._draft.remark_lost(line, "kubevip's pages for errors keep their status")
            elif "text" in page:
                pages.append(page)
        return pages

    def _read_page(self, line: Statement | None) -> Section:
        """Return the status and text of an error file, or {} if it is HAProxy's default page or is unusable.

        An example is `errorfile 503 /etc/haproxy/503.http`. The file holds a complete HTTP response.
        """
        if line is None:
            return {}
        try:
            found = _RESPONSE.match(read_file(Path(line.word(2)).absolute()).text)
        except ConfigError:
            self._draft.remark(
                RemarkKind.CHANGED, line, "this file cannot be read here, so clients get kubevip's own page"
            )
            return {}
        headers = {name.lower(): it for name, it in re.findall(r"\n([\w-]+): *(.*)", found["head"] if found else "")}
        if found is None or not _ALLOWED_HEADERS.issuperset(headers):
            self._draft.remark_lost(line, "expected a response with a status, a type and a text, and no other headers")
            return {}
        status = line.word(1)
        is_haproxy_default = found["status"] == status and found["body"].startswith(f"<html><body><h1>{status} ")
        if is_haproxy_default:
            self._draft.remark(RemarkKind.LEFT_OUT, line, "kubevip has its own pages in place of HAProxy's")
            return {}
        self._draft.remark(RemarkKind.CHANGED, line, "the text of this file is copied")
        page = {"status": int(found["status"]), "text": found["body"], "contentType": headers.get("content-type")}
        return without_empty(page)


def _split_action(words: Sequence[str]) -> tuple[str, str, dict[str, str]]:
    """Return the name of a rule's action, its HTTP status ("" if it has none), and its other arguments.

    For example, `redirect location /new code 301` gives `("redirect", "301", {"location": "/new"})`.

    :raises UnsupportedError: when an argument has no value, or the status is invalid.
    """
    if words[0] == "http-request":
        words = words[1:]
    action, *pairs = words
    if len(pairs) % 2:
        raise UnsupportedError(_UNSUPPORTED_ACTION)
    arguments = dict(zip(pairs[::2], pairs[1::2], strict=True))

    status_keyword = "code" if action == "redirect" else "status"
    status = arguments.pop(status_keyword, "") or arguments.pop("deny_status", "")
    if status and not re.fullmatch(r"[2-5][0-9][0-9]", status):
        raise UnsupportedError(_UNSUPPORTED_ACTION)
    return action, status, arguments


def _read_redirect(arguments: dict[str, str]) -> Section:
    """Return the keys for `scheme https`, `location URL` or `prefix URL`; {} for any other redirect."""
    if arguments == {"scheme": "https"}:
        return {"scheme": "https"}
    if arguments.keys() == {"location"}:
        return {"location": arguments["location"]}
    if arguments.keys() == {"prefix"} and not arguments["prefix"].endswith("/"):
        return {"location": arguments["prefix"], "keepPath": True}
    return {}
