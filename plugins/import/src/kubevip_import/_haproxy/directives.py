"""Lists the directives of haproxy.cfg that `kubevip import` converts or can safely leave out.

Any other directive is reported as lost. The names are those of HAProxy's configuration manual, in which a proxy is a
frontend or a backend. A test generates files with the proxy directives of HAProxy 2.6, and compares the imported result
with the behaviour of a real HAProxy.
"""

from __future__ import annotations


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
    "http-check expect, tcp-check connect, tcp-check send, tcp-check send-binary, tcp-check expect, tcp-check comment, "
    "http-check comment, http-request set-path, http-request replace-path, http-request replace-uri, "
    "option http-keep-alive, option http-server-close, option httpclose, no option http-server-close, "
    "no option httpclose, http-reuse, timeout http-keep-alive, stats enable, stats auth, option abortonclose, "
    "no option abortonclose, source, option forwarded, no option forwarded"
)

#: The directives of proxies that change nothing for clients and backends, by the reason for leaving them out.
HARMLESS = {
    "kubevip logs changes of state; for HTTP it has `accessLog`": _split(
        "log, no log, log-format, log-format-sd, log-tag, capture, unique-id-format, http-request capture, "
        "option httplog, option httpslog, option tcplog, option dontlognull, option dontlog-normal, option logasap, "
        "option log-health-checks, option log-separate-errors, no option dontlognull, no option dontlog-normal, "
        "no option logasap, no option log-health-checks, no option log-separate-errors, email-alert, "
        "http-request set-log-level, http-response set-log-level, http-after-response set-log-level, "
        "tcp-request content set-log-level, tcp-response content set-log-level"
    ),
    "see `kubevip status`, and the page of observers.web": _split(
        "stats admin, stats hide-version, stats realm, stats refresh, stats scope, stats show-desc, "
        "stats show-legends, stats show-modules, stats show-node, option contstats, option socket-stats"
    ),
    "kubevip always does this": _split("option redispatch, option tcpka, option clitcpka, option srvtcpka"),
    "it only saves packets, copies or memory": _split(
        "option splice-auto, option splice-request, option splice-response, option tcp-smart-accept, "
        "option tcp-smart-connect, backlog"
    ),
    "it frees the resources of a peer that has left; kubevip finds that out by TCP keepalive": _split(
        "timeout client-fin, timeout server-fin"
    ),
    "it has an effect only through other lines, which have their own comments": _split(
        "hash-type, description, id, fullconn, stick-table, timeout tarpit"
    ),
}

#: The options that choose the kind of a health check.
CHECK_OPTIONS = _split(
    "option httpchk, option tcp-check, option ssl-hello-chk, option smtpchk, option mysql-check, option pgsql-check, "
    "option redis-check"
)
_CHECK_STEPS = tuple(it for it in KEPT if it.split()[0] in ("http-check", "tcp-check"))

#: Directives that have an effect only together with others. If no reader looked one up, it had no effect.
_DEPENDENT = (
    *_split("mode, maxconn, retries, acl, errorfile, tcp-request inspect-delay, default-server, balance, http-reuse"),
    *(it for it in KEPT if it.split()[0] in ("timeout", "option", "no", "stats", "source")),
)

#: The first words of the lines that are left out if no reader asked for them, by the reason.
LEFT_OUT = {
    **HARMLESS,
    "no converted server uses this line, which applies only to servers that have `check`": CHECK_OPTIONS + _CHECK_STEPS,
    "kubevip derives its cookie's values from the servers' addresses, without a key": ("dynamic-cookie-key",),
    "it has no effect here": _DEPENDENT,
    "no line that is kept uses this section": _split("mailers, peers, cache, ring, http-errors, userlist"),
}

#: The same for the section `global`.
GLOBAL_LEFT_OUT = {
    "a setting of HAProxy's own process": _split(
        "daemon, master-worker, mworker-max-reloads, chroot, user, uid, group, gid, pidfile, nbproc, nbthread, "
        "cpu-map, ulimit-n, node, description, quiet, debug, log, log-send-hostname, log-tag, stats socket, "
        "stats timeout, stats maxconn, stats bind-process, spread-checks, max-spread-checks, hard-stop-after, "
        "server-state-base, server-state-file, noepoll, nokqueue, nopoll, nosplice, noreuseport, maxpipes, "
        "set-dumpable, zero-warning, localpeer, insecure-fork-wanted, insecure-setuid-wanted, external-check"
    ),
    "the import has put the values of variables where they are used": _split("setenv, presetenv, unsetenv, resetenv"),
    "it tunes HAProxy's buffers, caches or scheduler": tuple(
        f"tune.{it}"
        for it in _split(
            "buffers.limit, buffers.reserve, fd.edge-triggered, http.cookielen, http.logurilen, idle-pool.shared, "
            "idletimer, listener.multi-queue, maxaccept, maxpollevents, maxrewrite, pattern.cache-size, pipesize, "
            "pool-high-fd-ratio, pool-low-fd-ratio, rcvbuf.client, rcvbuf.server, recv_enough, runqueue-depth, "
            "sched.low-latency, sndbuf.client, sndbuf.server, ssl.cachesize, ssl.capture-buffer-size, "
            "ssl.capture-cipherlist-size, ssl.force-private-cache, ssl.lifetime, ssl.maxrecord, "
            "ssl.ssl-ctx-cache-size, h2.header-table-size, h2.initial-window-size, h2.max-concurrent-streams, "
            "h2.max-frame-size, comp.maxlevel, zlib.memlevel, zlib.windowsize"
        )
    ),
    "it has no effect here": _split(
        "maxconn, ca-base, crt-base, tune.bufsize, maxcomprate, ssl-server-verify, ssl-default-bind-ciphers, "
        "ssl-default-bind-options, ssl-default-server-ciphers, ssl-default-server-ciphersuites, "
        "ssl-default-server-options"
    ),
    "clients choose among OpenSSL's defaults for this": _split(
        "ssl-default-bind-ciphersuites, ssl-default-bind-curves, ssl-dh-param-file, tune.ssl.default-dh-param"
    ),
}

#: The replacements for directives that HAProxy 2.1 removed. `reqadd` and `rspadd` take "Name: value" as one word.
RENAMED = {
    "contimeout": "timeout connect",
    "clitimeout": "timeout client",
    "srvtimeout": "timeout server",
    "block": "http-request deny",
    "reqadd": "http-request add-header",
    "rspadd": "http-response add-header",
}
