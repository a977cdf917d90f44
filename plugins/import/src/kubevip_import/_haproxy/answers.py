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
_PLAIN_HEADERS = {"content-type", "content-length", "cache-control", "connection"}


class LocalResponses:
    """The responses that some proxies generate themselves. A later proxy's error pages override earlier ones."""

    def __init__(self, proxies: Sequence[Proxy], draft: Draft) -> None:
        self._draft = draft
        self._files = {
            line.word(1): line for it in proxies for line in it.settings.children if line.begins("errorfile")
        }

    def read_action(self, words: Sequence[str]) -> Section:
        """Return the key `answer` for the action of a rule.

        :raises UnsupportedError: when kubevip has no such answer.
        """
        is_plain = words[0] == "redirect" or not any("%" in it for it in words)  # `http-request` takes variables
        kind, *rest = words[1:] if words[0] == "http-request" else words
        arguments = dict(zip(rest[::2], rest[1::2], strict=False))
        status = arguments.pop("code" if kind == "redirect" else "status", None) or arguments.pop("deny_status", "")
        if len(rest) % 2 == 0 and re.fullmatch(r"([2-5][0-9][0-9])?", status):
            if kind == "deny" and not arguments:
                return self.read_error(int(status or 403))
            if kind == "return" and set(arguments) in (set(), {"content-type", "string"}):
                keys = {"text": arguments.get("string"), "contentType": arguments.get("content-type")}
                return without_empty({"status": int(status or 200), **keys})
            if kind == "redirect" and is_plain and (keys := _read_redirect(arguments)):
                return {"status": int(status or 302), **keys}
        raise UnsupportedError("kubevip answers with a status and a plain text, or redirects to a plain URL")

    def read_error(self, status: int) -> Section:
        """Return the key `answer` for a status that HAProxy gives with a page."""
        return self._read_page(self._files.get(str(status))) or {"status": status}

    def read_pages(self) -> list[Section]:
        """Return the key `errorPages`."""
        pages: list[Section] = []
        for status in _ERROR_PAGE_STATUSES:
            line = self._files.get(str(status))
            page = self._read_page(line)
            if line and page.get("status", status) != status:
                self._draft.lose(line, "kubevip's pages for errors keep their status")
            elif "text" in page:
                pages.append(page)
        return pages

    def _read_page(self, line: Statement | None) -> Section:
        """Return the status and text of an error file, or {} if it is HAProxy's default page or is unusable."""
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
        if found is None or not _PLAIN_HEADERS.issuperset(headers):
            self._draft.lose(line, "expected a response with a status, a type and a text, and no other headers")
            return {}
        if found["body"].startswith(f"<html><body><h1>{line.word(1)} ") and found["status"] == line.word(1):
            self._draft.remark(RemarkKind.LEFT_OUT, line, "kubevip has its own pages in place of HAProxy's")
            return {}
        self._draft.remark(RemarkKind.CHANGED, line, "the text of this file is copied")
        page = {"status": int(found["status"]), "text": found["body"], "contentType": headers.get("content-type")}
        return without_empty(page)


def _read_redirect(arguments: dict[str, str]) -> Section:
    if arguments == {"scheme": "https"}:
        return {"scheme": "https"}
    if arguments.keys() == {"location"}:
        return {"location": arguments["location"]}
    if arguments.keys() == {"prefix"} and not arguments["prefix"].endswith("/"):
        return {"location": arguments["prefix"], "keepPath": True}
    return {}
