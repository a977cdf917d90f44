"""Converts the TLS options of HAProxy's `server` lines into the key `backendTls`, for `kubevip import`."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from kubevip_import._draft import RemarkKind, without_empty
from kubevip_keeper.tls import list_ciphers

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kubevip_import._draft import Draft, Section
    from kubevip_import._statement import Statement

#: The options of `ssl-default-server-options` that change nothing for a server that speaks TLS 1.2 or 1.3.
_USUAL_TLS = {"no-sslv3", "no-tlsv10", "no-tlsv11", "no-tls-tickets", "ssl-min-ver", "TLSv1.2"}
#: The request's host, with the converters that remove its port or make it lower case. kubevip always does both.
_HOST = re.compile(r"(req\.f?)?hdr\((?i:host)\)(,(lower|host_only|(field|word)\(1,:\)))*")
_TEXT = re.compile(r"str\(([\w.-]+)\)", re.ASCII)


def use_own_names(servers: Iterable[Statement]) -> bool:
    """Return whether each server's `sni` is its own host name, which kubevip sends by default."""
    return all(it.value("sni") == f"str({it.word(2).partition(':')[0]})" for it in servers if it.last("ssl"))


def read_server_tls(
    server: Statement, check: Section | None, draft: Draft, *, has_own_name: bool, is_behind_tls: bool
) -> Section:
    """Return the key `backendTls`, from options such as `ssl verify required ca-file ca.pem sni req.hdr(host)`.

    :param has_own_name: the result of `use_own_names` for the server's backend.
    :param is_behind_tls: the clients connect with TLS.
    """
    if not server.last("ssl"):
        return {}
    names = {} if has_own_name else _read_sni(server, draft, is_behind_tls=is_behind_tls)
    ciphers = server.value("ciphers")
    if ciphers and not list_ciphers(ciphers):
        draft.remark(RemarkKind.LOST, server, "OpenSSL refuses its list of ciphers here, so it is offered kubevip's")
        ciphers = ""
    if server.value("verify") == "none":
        return {"verify": False} | without_empty({**names, "ciphers": ciphers})

    if not has_own_name:
        names = without_empty({"serverName": server.value("verifyhost")} | names)  # HAProxy also prefers `sni`
        check_lacks_name = check and check["type"] in ("tls", "https") and not check.get("host")
        if not names or (check_lacks_name and "serverName" not in names):
            reason = "kubevip also verifies the name in a certificate; see `backendTls.serverName`"
            draft.remark(RemarkKind.LOST, server, reason)
    return without_empty({"caFile": server.value("ca-file"), **names, "ciphers": ciphers})


def _read_sni(server: Statement, draft: Draft, *, is_behind_tls: bool) -> Section:
    """Return the key for the option `sni`, whose argument is an expression such as `str(shop.example.org)`."""
    expression = server.value("sni")
    if found := _TEXT.fullmatch(expression):
        return {"serverName": found[1]}
    if _HOST.fullmatch(expression):
        return {"serverNameFromHost": True}
    if expression == "ssl_fc_sni":
        if not is_behind_tls:
            return {}
        draft.remark(RemarkKind.CHANGED, server, "the server name comes from the request's Host header")
        return {"serverNameFromHost": True}
    if expression:
        draft.remark(RemarkKind.LOST, server, "kubevip's server name is a fixed text, or the request's host")
    return {}


def remark_on_tls(server: Statement, settings: Statement, draft: Draft) -> None:
    """Report the settings that a server with `ssl` or `check-ssl` loses. `settings` has the lines of `global`."""
    settings.take("ssl-default-server-ciphers")  # the server has inherited it as `ciphers`
    if server.last("ciphers") and not server.last("ssl"):
        kind = RemarkKind.LOST if "ciphers" in server.words else RemarkKind.CHANGED
        draft.remark(kind, server, "its check offers kubevip's ciphers, which all have forward secrecy")
    for line in settings.take("ssl-default-server-ciphersuites"):
        draft.remark(RemarkKind.CHANGED, line, "TLS 1.3 has OpenSSL's ciphers")
    for line in settings.take("ssl-default-server-options"):
        if not _USUAL_TLS.issuperset(line.words[1:]):
            draft.remark_lost(line, "kubevip speaks TLS 1.2 and 1.3 with servers, and has no options for that")
