"""Converts haproxy.cfg: each port that a frontend binds becomes a load balancer."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_import._draft import Fate, Format
from kubevip_import._haproxy.balancers import Balancer
from kubevip_import._haproxy.binds import read_binds
from kubevip_import._haproxy.directives import GLOBAL_LEFT_OUT, LEFT_OUT
from kubevip_import._haproxy.proxies import list_proxies
from kubevip_import._haproxy.rules import list_targets
from kubevip_import._haproxy.syntax import read_sections
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kubevip_import._draft import Draft
    from kubevip_import._files import File
    from kubevip_import._haproxy.proxies import Proxy

_SIGNS = re.compile(r"^[ \t]*((global|defaults)[ \t]*(#.*)?$|(frontend|backend|listen)[ \t]+[\w.:-]+\s)", re.MULTILINE)
_VARIABLE = re.compile(r"\$\{?[A-Za-z_]")


def convert(files: Sequence[File], draft: Draft) -> None:
    """Add the load balancers of all files, which are read as one."""
    root = read_sections(files)
    settings = Statement((), children=[line for section in root.take("global") for line in section.children])
    frontends, backends = list_proxies(root, draft)
    used: set[Proxy] = set()
    for frontend in frontends:
        targets = list_targets(frontend, backends, draft)
        has_statistics = any(it.begins("stats", "http-request use-service") for it in frontend.section.children)
        if has_statistics and not any(it.has_servers for it in targets.values()):
            frontend.drop(draft, "see `kubevip status`, and the page of observers.web")
            continue
        is_http = any([it.is_http for it in (frontend, *targets.values())])
        binds = read_binds(frontend, settings, draft, is_http=is_http)
        used.update(targets.values() if binds else ())
        if not binds:
            frontend.drop(draft, "it binds no port that is kept")
        for bind in binds:
            if balancer := Balancer(frontend, bind, settings, draft, is_http=is_http).write(targets):
                draft.add_balancer(frontend.name + (f"-{bind.port}" if len(binds) > 1 else ""), balancer, bind.line)
    for backend in backends.values():
        if backend not in used and backend.section.begins("backend"):
            backend.drop(draft, "no converted rule leads to this backend")
    for section in root.take("resolvers"):
        draft.drop(Fate.CHANGED, section, "kubevip asks this machine's name servers")
    for line in root.walk():
        if line.is_handled and _VARIABLE.search(" ".join(line.words)) and not line.begins("log", "stats"):
            draft.remark(Fate.LOST, line, "kubevip reads no variables of the environment; write the value")
    draft.drop_the_rest(settings, GLOBAL_LEFT_OUT)
    draft.drop_the_rest(root, LEFT_OUT)


HAPROXY = Format(name="HAProxy", recognizes=lambda text: bool(_SIGNS.search(text)), convert=convert)
