"""Names the directives that the import accepts. Any other is lost, whatever the readers would make of it.

A test writes each of them into files, and lets HAProxy judge their import.
"""

from __future__ import annotations

import re


def _split(text: str) -> tuple[str, ...]:
    return tuple(text.split(", "))


#: The directives of proxies that the readers may keep, by their first words.
KEPT = _split(
    "bind, mode, maxconn, retries, acl, use_backend, default_backend, monitor-uri, stats uri, redirect, errorfile, "
    "timeout connect, timeout client, timeout server, timeout tunnel, timeout http-request, timeout queue, "
    "timeout check, tcp-request connection accept, tcp-request connection reject, tcp-request content accept, "
    "tcp-request content reject, tcp-request inspect-delay, http-request allow, http-request deny, "
    "http-request redirect, http-request return, http-request set-header, http-request add-header, "
    "http-request del-header, http-response set-header, http-response add-header, http-response del-header, "
    "option forwardfor, server, default-server, balance, option allbackups, cookie, stick on, stick match, "
    "stick store-request, ignore-persist, option httpchk, option tcp-check, option ssl-hello-chk, option smtpchk, "
    "option mysql-check, option pgsql-check, option redis-check, http-check connect, http-check send, "
    "http-check expect, tcp-check connect, tcp-check send, tcp-check send-binary, tcp-check expect, tcp-check comment"
)

#: The directives of proxies that change nothing for clients and backends, by the reason for leaving them out.
HARMLESS = {
    "kubevip logs changes of state; for HTTP it has `accessLog`": _split(
        "log, no log, log-format, log-format-sd, log-tag, capture, unique-id-format, http-request capture, "
        "option httplog, option httpslog, option tcplog, option dontlognull, option dontlog-normal, option logasap, "
        "option log-health-checks, option log-separate-errors, no option dontlognull, no option dontlog-normal, "
        "no option logasap, no option log-health-checks, no option log-separate-errors, email-alert"
    ),
    "see `kubevip status`, and the page of observers.web": _split("stats, option contstats, option socket-stats"),
    "kubevip does not compress": _split("compression, filter compression"),
    "kubevip needs no such setting": _split(
        "option redispatch, option tcpka, option clitcpka, option srvtcpka, option http-keep-alive, "
        "option http-server-close, option httpclose, option abortonclose, option splice-auto, option splice-request, "
        "option splice-response, option tcp-smart-accept, option tcp-smart-connect, http-reuse, hash-type, "
        "description, id, fullconn, backlog, stick-table, timeout http-keep-alive, timeout client-fin, "
        "timeout server-fin, timeout tarpit"
    ),
}

#: Directives that have an effect only together with others. Where no reader asked for one, it had none.
_DEPENDENT = _split(
    "mode, maxconn, retries, acl, errorfile, timeout, tcp-request inspect-delay, default-server, balance, "
    "option allbackups, option forwardfor, option httpchk, option tcp-check, http-check, tcp-check"
)

#: Why a line that no reader asked for is left out, by a pattern for its first words.
LEFT_OUT = {
    **{"|".join(map(re.escape, phrases)): reason for reason, phrases in HARMLESS.items()},
    "|".join(_DEPENDENT): "it has no effect here",
    r"mailers|peers|cache|ring|http-errors": "no line that is kept uses this section",
}

#: The same for the section `global`.
GLOBAL_LEFT_OUT = {
    r"daemon|master-worker|mworker-max-reloads|chroot|user|uid|group|gid|pidfile|nbproc|nbthread|cpu-map|ulimit-n|node"
    r"|description|quiet|debug|log(-\S+)?|stats|spread-checks|max-spread-checks|hard-stop-after|server-state-\w+"
    r"|no(epoll|kqueue|poll|splice|reuseport)|maxpipes|maxsslconn|max\w+rate|set-dumpable|zero-warning|localpeer"
    r"|insecure-\w+-wanted|external-check|tune\.(?!http\.maxhdr)\S+": "a setting of HAProxy's own process",
    r"maxconn|ca-base|crt-base|ssl-server-verify|ssl-default-bind-(ciphers|options)": "it has no effect here",
    r"ssl-default-server-\w+|ssl-default-bind-(ciphersuites|curves)|ssl-dh-param-file": (
        "kubevip takes OpenSSL's defaults for this"
    ),
}

#: Today's words for those that HAProxy 2.1 removed. `reqadd` and `rspadd` take "Name: value" as one word.
RENAMED = {
    "contimeout": "timeout connect",
    "clitimeout": "timeout client",
    "srvtimeout": "timeout server",
    "block": "http-request deny",
    "reqadd": "http-request add-header",
    "rspadd": "http-response add-header",
}
