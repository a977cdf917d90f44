"""Converts haproxy.cfg for `kubevip import`: each port that a frontend binds becomes a kubevip load balancer.

A `Proxy` is a frontend or backend section, and a `Statement` is one line. The `Draft` is the configuration under
construction. At the end, every line that was not converted gets a remark in the draft, which the user sees as a
comment.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_import._draft import MISSING_FEATURE, Format, RemarkKind, find_typo
from kubevip_import._haproxy.access import Restrictions, has_restriction
from kubevip_import._haproxy.balancers import Balancer
from kubevip_import._haproxy.binds import read_binds
from kubevip_import._haproxy.directives import GLOBAL_LEFT_OUT, LEFT_OUT
from kubevip_import._haproxy.keywords import KEYWORDS
from kubevip_import._haproxy.proxies import list_proxies
from kubevip_import._haproxy.rules import list_targets
from kubevip_import._haproxy.syntax import read_sections
from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip_import._draft import Draft
    from kubevip_import._files import File
    from kubevip_import._haproxy.proxies import Proxy

_SIGNATURE = re.compile(
    r"^[ \t]*((global|defaults)[ \t]*(#.*)?$|(frontend|backend|listen)[ \t]+[\w.:-]+\s)", re.MULTILINE
)
#: Directives by which a proxy serves clients.
_SERVING = (
    *("server", "server-template", "dispatch", "transparent", "option transparent", "monitor-uri", "redirect"),
    *("http-request redirect", "http-request return"),
)


def convert(files: Sequence[File], draft: Draft) -> None:
    """Add the load balancers of all files, which are read as one."""
    root, on_variables = read_sections(files, draft)
    settings = Statement((), children=[line for section in root.take("global") for line in section.children])
    resolvers = root.take("resolvers")
    settings.children += resolvers  # they apply to all proxies, too
    frontends, backends = list_proxies(root, draft)

    used: set[Proxy] = set()
    unused = dict.fromkeys(backends.values(), "no converted rule leads to this backend")
    for frontend in frontends:
        targets = list_targets(frontend, backends, draft)
        if _is_only_for_statistics(frontend, targets.values()):
            unused[frontend] = "see `kubevip status`, and the page of observers.web"
            continue
        is_http = any([it.is_http for it in (frontend, *targets.values())])
        binds = read_binds(frontend, settings, draft, is_http=is_http)
        unused.setdefault(frontend, "it binds no port that is kept")
        used.update([frontend, *targets.values()] if binds else ())
        has_rules = any(map(has_restriction, (frontend, *targets.values())))
        for bind in binds:
            balancer = Balancer(frontend, bind, settings, draft, is_http=is_http).write(targets)
            if balancer:
                name = frontend.name + (f"-{bind.port}" if len(binds) > 1 else "")
                draft.add_balancer(name, balancer, bind.line, is_restricted=has_rules or "clientCaFile" in bind.tls)

    # Report everything that was not converted.
    for proxy in (it for it in unused if it not in used):
        draft.remark_block(RemarkKind.LEFT_OUT, proxy.section, unused[proxy])
    for section in resolvers:
        draft.remark_block(RemarkKind.CHANGED, section, "kubevip asks this machine's name servers")
    for line in root.walk():
        if line.begins("mode") and line.word(1) not in ("tcp", "http"):
            draft.remark_lost(line, "kubevip has the modes tcp and http")
    for kind, line, reason in on_variables:
        if line.is_handled and not line.begins("log", "stats"):
            draft.remark(kind, line, reason)
    draft.remark_unhandled(settings, GLOBAL_LEFT_OUT, _explain_loss)
    draft.remark_unhandled(root, LEFT_OUT, _explain_loss)
    draft.lost_restrictions += Restrictions(root, backends).select_lost(draft.remarks)


def _explain_loss(line: Statement) -> str:
    words = line.words[1:] if line.begins("no", "default") else line.words
    keyword = words[1] if len(words) > 1 and words[0] in ("option", "timeout") else "".join(words[:1])
    family = keyword.partition(".")[0] or keyword  # `tune` stands for all of `tune.*`
    return find_typo(family, KEYWORDS, "HAProxy") or MISSING_FEATURE


def _is_only_for_statistics(frontend: Proxy, backends: Iterable[Proxy]) -> bool:
    lines = frontend.section.children
    has_statistics = any(it.begins("stats", "http-request use-service prometheus-exporter") for it in lines)
    return has_statistics and all(it is frontend for it in backends) and not any(it.begins(*_SERVING) for it in lines)


HAPROXY = Format(name="HAProxy", recognizes=lambda text: bool(_SIGNATURE.search(text)), convert=convert)
