"""Writes a haproxy.cfg from a seed, out of all directives that the import accepts.

A file binds ports from `base` on, and its servers are 127.A.B.x with A and B from the seed. `haproxy_servers.py`
answers at all of these addresses.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from random import Random

from tests.judges import haproxy_servers as servers

SOURCES = ("127.0.0.2", "127.0.1.3")
HOSTS = (
    "shop.example.org",
    "Shop.example.org",
    "shop.example.org:81",
    "www.example.net",
    "myexample.net",
    "other.test",
)
PATHS = ("/", "/api", "/api/v1", "/api.php", "/API/x", "/static/a.css", "/admin/x?key=1", "/up", "/.well-known/acme/x")
AGENTS = ("curl/8", "Mozilla/5.0 (KHTML, like Gecko) Bot", "probe")
SERVER_NAMES = ("git.example.org", "a.apps.example.org", "myapps.example.org", "apps.example.org", "other.test")

_SOURCE_TESTS = ("src 127.0.0.2", "src 127.0.1.0/24 ::1", "src 127.0.0.0/255.255.255.0", "src -f {folder}/sources")
_TESTS = (
    *_SOURCE_TESTS,
    *("hdr(host) -i shop.example.org", "hdr(host) shop.example.org other.test", "req.hdr(Host),lower shop.example.org"),
    *("hdr_dom(host) -i example.net", "hdr_dom(host) shop", "hdr_end(host) example.net", "hdr_beg(host) -i shop."),
    *(
        "hdr(host) other\\.test",
        "hdr_sub(host) example",
        "hdr(host) -m end .org",
        "hdr(host) -m dom example.org",
        "hdr(host) -m str other.test",
    ),
    *("path /api /up", "path_beg /api", "path_beg -i /api/ /static", "path_end .php .css", "path_sub admin"),
    *("path -m beg /.well-known/acme/", "path -m sub -- /v1", "url_beg /admin", "method POST", "method GET PUT"),
    *("hdr_sub(User-Agent) -i bot", "hdr_beg(user-agent) curl", "hdr(X-Mode) -m found", "hdr(X-Mode) -i b"),
    *("path_reg ^/api(/|$) \\.css$", "path -i -m reg ^/a[a-z]+/x", "hdr_reg(host) ^[a-z]+\\.example"),
    *("ssl_fc", "dst_port {base}", "dst_port {base}:{last}", "always_true", "always_false"),
)
_PREDEFINED = (
    "TRUE",
    "FALSE",
    "LOCALHOST",
    *(f"METH_{it}" for it in ("GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS")),
)
_ANSWERS = (
    *("http-request deny", "http-request deny deny_status 429", "block", "http-request allow"),
    *("http-request return status 418", 'http-request return content-type text/plain string "text-of 100% mine"'),
    *("redirect scheme https", "redirect scheme https code 301", "redirect location /new code 303"),
    *("redirect prefix https://new.example", "http-request redirect location https://new.example/a?b code 308"),
    "http-request redirect prefix /v2 code 307",
)
_FIELDS = (
    *("http-request set-header X-One set", "http-request add-header X-One added", "http-request del-header X-One"),
    *("http-request add-header x-two more", "reqadd X-Two:\\ old", "http-request set-header X-Two tls if { ssl_fc }"),
    *("http-response set-header X-Served set", "http-response add-header X-Served added", "rspadd X-Extra:\\ old"),
    *("http-response del-header X-Served", "http-response add-header Set-Cookie edge=1"),
    "http-request del-header X-Forwarded-For\noption forwardfor",
    "http-request set-header X-Real-IP %[src]",
    "option forwardfor header X-Real-IP",
    *("http-request del-header X-Forwarded-Proto", "http-request set-header X-Forwarded-Host %[req.hdr(host)]"),
    *("http-request set-header X-Forwarded-Proto https", "http-request set-header X-Forwarded-For %[src]"),
    *(
        "http-request set-header X-Forwarded-Port %[dst_port]",
        "option forwardfor",
        "option forwardfor except 10.0.0.0/8",
    ),
)
_REWRITES = (
    *(
        "set-path /fixed",
        "set-path /v2%[path]",
        "set-path %[path,regsub(^/api/?,/)]",
        "set-path %[path,regsub(I/,-,i)]",
    ),
    *(r"replace-path /(a[a-z]+)/(.*) /\2/\1", r"replace-uri ^/admin/(.*) /inner/\1"),
)
_MODES = (
    *("option http-keep-alive", "option http-server-close", "option http-server-close", "option httpclose"),
    *("option httpclose\nno option httpclose", "option http-server-close\nno option http-server-close"),
)
#: Each check, with the options that it needs of servers.
_CHECKS = (
    ("", "check"),
    ("option httpchk", "check"),
    ("http-check expect status 200", "check"),
    ("option httpchk /health", f"check port {servers.HTTP_TOO}"),
    ("option httpchk HEAD /health HTTP/1.0", "check"),
    ("option httpchk GET /by-host HTTP/1.1\nhttp-check send hdr Host inside.example", "check"),
    ("option httpchk\nhttp-check send meth GET uri /only-get\nhttp-check expect status 200", "check"),
    ("option httpchk OPTIONS /only-options", "check"),
    ("option httpchk GET /missing\nhttp-check expect status 200-404", "check"),
    ("option httpchk GET /missing\nhttp-check expect rstatus ^[234]", "check"),
    ("option httpchk GET /missing\nhttp-check expect string well", "check"),
    (f"option httpchk\nhttp-check connect port {servers.HTTPS} ssl\nhttp-check send meth GET", "check verify none"),
    ("option httpchk GET /health", f"check check-ssl port {servers.HTTPS} verify none"),
    ("option httpchk GET /health", f"check check-ssl check-sni inside.example port {servers.NAMED} verify none"),
    ("option httpchk GET /health", "check no-check"),
    ("option httpchk POST /health HTTP/1.1", "check"),
    (
        "option httpchk\nhttp-check comment a\nhttp-check send meth PUT ver HTTP/1.1 hdr Host a hdr X-Key b body c",
        "check",
    ),
    ("option httpchk GET /missing\nhttp-check expect ! rstatus ^5", "check"),
    ("option httpchk GET /missing\nhttp-check expect rstring ^w.l+$", "check"),
    ("option ssl-hello-chk", f"check port {servers.NAMED}"),
    ("option smtpchk EHLO judge.example", f"check port {servers.SMTP}"),
    ("option mysql-check", f"check port {servers.MYSQL}"),
    ("option mysql-check user judge pre-41", f"check port {servers.MYSQL}"),
    (
        "option tcp-check\ntcp-check expect rstring ^220\ntcp-check send NOOP\\r\\n\ntcp-check expect string well",
        f"check port {servers.SMTP}",
    ),
    ("option ssl-hello-chk", f"check port {servers.HELLO}"),
    ("option smtpchk", f"check port {servers.SMTP}"),
    ("option mysql-check user judge", f"check port {servers.MYSQL}"),
    ("option pgsql-check user judge", f"check port {servers.POSTGRES}"),
    ("option redis-check", f"check port {servers.REDIS}"),
    ("option tcp-check\ntcp-check send PING\\r\\n\ntcp-check expect string PONG", f"check port {servers.REDIS}"),
    (
        f"option tcp-check\ntcp-check comment first\ntcp-check connect port {servers.REDIS}\n"
        "tcp-check send-binary 50494e470d0a\ntcp-check expect binary 2b504f4e47",
        f"check port {servers.CLOSED}",
    ),
)
_SERVER_OPTIONS = (
    *("maxconn 50 maxqueue 100 minconn 50", "slowstart 10ms", "on-marked-down shutdown-sessions", "tfo"),
    *("source 127.0.0.9", "on-marked-up shutdown-backup-sessions"),
    *("downinter 500ms fastinter 500ms", "init-addr last,libc,none resolvers dns resolve-prefer ipv4"),
)
_BIND_OPTIONS = ("name one", "thread 1", "process 1", "defer-accept", "tfo", "transparent")
_TLS_OPTIONS = (
    *("alpn h2,http/1.1", "ssl-min-ver TLSv1.3", "ssl-min-ver TLSv1.2", "no-sslv3 no-tlsv10 no-tlsv11 no-tls-tickets"),
    *("no-sslv3 no-tlsv10 no-tlsv11 no-tlsv12", "force-tlsv13", "ciphers ECDHE-ECDSA-AES256-GCM-SHA384"),
    *("prefer-client-ciphers ciphersuites TLS_AES_128_GCM_SHA256", "verify required ca-file ca.crt"),
    "verify optional ca-file {folder}/ca.crt",
)
_HARMLESS = {
    "any": (
        "log global|no log|log-tag judge|description a proxy|option tcpka|option splice-auto"
        "|option splice-request|option splice-response|email-alert level alert|stats refresh 5s|timeout tarpit 1s"
    ),
    "frontend": (
        "log-format %ci|log-format-sd -|unique-id-format %ci|option tcplog|option dontlognull|option dontlog-normal"
        "|option logasap|option log-separate-errors|no option dontlognull|no option dontlog-normal|no option logasap"
        "|no option log-separate-errors|option contstats|option socket-stats|option clitcpka|option tcp-smart-accept"
        "|id {number}|backlog 100|timeout client-fin 5s|maxconn 500"
    ),
    "backend": (
        "option log-health-checks|no option log-health-checks|option redispatch|option srvtcpka|option abortonclose"
        "|no option abortonclose|option tcp-smart-connect|hash-type consistent|fullconn 100|timeout server-fin 5s"
        "|source 0.0.0.0|retries 2|timeout queue 20s|timeout check 5s|contimeout 6000"
    ),
    "http frontend": (
        "capture request header Host len 32|http-request capture req.hdr(Host) len 32|option httplog|option httpslog"
        "|timeout http-keep-alive 15s|timeout http-request 20s|clitimeout 30000"
        "|http-request set-log-level silent if { path /ping }|tcp-request content set-log-level debug"
    ),
    "http backend": (
        "http-reuse safe|timeout tunnel 1h|stats hide-version|stats realm judge|stats scope .|stats show-desc"
        "|stats show-legends|stats show-modules|stats show-node|stats admin if FALSE"
        "|http-response set-log-level err if { status 500 }|tcp-response content set-log-level debug"
    ),
}
#: What Debian's HAProxy gets in place of the words that it no longer knows.
_REMOVED = {
    r"contimeout": "timeout connect",
    r"clitimeout": "timeout client",
    r"srvtimeout": "timeout server",
    r"block": "http-request deny",
    r"reqadd (\S+):\\": r"http-request add-header \1",
    r"rspadd (\S+):\\": r"http-response add-header \1",
}


@dataclass(frozen=True)
class Port:
    """Where clients may knock, and how: by "plain" HTTP, by "tls", or by TLS that is passed on by its "name"."""

    number: int
    kind: str


@dataclass
class Written:
    """A file. Two programs cannot choose alike among the servers in `hashed`; one in `sticky` keeps its clients."""

    lines: list[str] = field(default_factory=list)
    ports: list[Port] = field(default_factory=list)
    backend_of: dict[str, str] = field(default_factory=dict)
    hashed: set[str] = field(default_factory=set)
    sticky: set[str] = field(default_factory=set)

    @property
    def text(self) -> str:
        return "\n".join(self.lines) + "\n"

    @property
    def modern_text(self) -> str:
        text = self.text
        for old, new in _REMOVED.items():
            text = re.sub(f"(?m)^{old}", new, text)
        return text


def write(seed: int, base: int, folder: object) -> Written:
    """Return the file of a seed. `folder` has the files of `haproxy_servers.prepare`."""
    return _Writer(seed, base, folder).write()


class _Writer:
    def __init__(self, seed, base, folder):
        self._rng, self._seed, self._base, self._folder = Random(seed), seed, base, folder
        self._file, self._backends, self._verifies = Written(), [], True

    def write(self):
        rng = self._rng
        self._add("global", "maxconn 900", "nbthread 1", "ca-base {folder}", "crt-base {folder}")
        self._verifies = not self._maybe(0.3, "ssl-server-verify none")
        self._maybe(0.15, "ssl-default-bind-options ssl-min-ver TLSv1.3", "ssl-default-bind-ciphers ECDHE+AES256")
        self._add("resolvers dns", "nameserver here 127.0.0.1:53")
        self._add("defaults", "timeout connect 5s", "timeout client 15min", "timeout server 30s")
        self._maybe(0.15, "option httpchk GET /missing", "option httpchk\nhttp-check send meth GET uri /only-options")
        self._maybe(0.3, "errorfile 503 {folder}/503.http", "errorfile 403 {folder}/403.http")
        for number in range(rng.randint(1, 3)):
            is_http = rng.random() < 0.75
            self._write_frontend(self._base + 4 * number, is_http)
        self._file.lines += [line for _, _, lines in self._backends for line in lines]
        return self._file

    def _add(self, *lines):
        values = {"folder": self._folder, "base": self._base, "last": self._base + 5}
        values["number"] = 100 + len(self._file.lines)
        for line in "\n".join(filter(None, lines)).splitlines():
            self._file.lines.append(re.sub(r"\{(\w+)\}", lambda found: str(values[found[1]]), line))

    def _maybe(self, chance, *lines):
        if is_added := self._rng.random() < chance:
            self._add(self._rng.choice(lines))
        return is_added

    def _add_harmless(self, role, is_http):
        pool = [it for key in ("any", role, f"http {role}")[: 2 + is_http] for it in _HARMLESS[key].split("|")]
        self._add(*self._rng.sample(pool, 4))

    def _condition(self, tests=_TESTS):
        """Return a condition, after adding the ACLs that it names."""
        rng, alternatives = self._rng, []
        for _ in range(rng.choice((1, 1, 1, 2))):
            terms = []
            for _ in range(rng.choice((1, 1, 2))):
                term = f"{{ {rng.choice(tests)} }}"
                if (kind := rng.random()) < 0.4:
                    term = f"acl{len(self._file.lines)}"
                    self._add(*(f"acl {term} {it}" for it in rng.sample(tests, rng.choice((1, 1, 2)))))
                elif kind < 0.52 and tests is _TESTS:
                    term = rng.choice(_PREDEFINED)
                terms.append(rng.choice(("", "", "", "", "", "!", "! ")) + term)
            alternatives.append(" ".join(terms))
        return rng.choice(("if ",) * 7 + ("unless ",)) + rng.choice((" or ", " || ")).join(alternatives)

    def _add_rules(self, stages, is_http):
        rng = self._rng
        for stage in stages:
            for _ in range(rng.choice((0,) * 8 + (1, 2))):
                self._add(
                    f"tcp-request {stage} {rng.choice(('accept', 'reject', 'reject'))} {self._condition(_SOURCE_TESTS)}"
                )
        if is_http:
            fields = rng.sample(_FIELDS, rng.choice((0, 0, 1, 3)))
            self._add(*(it for it in fields if not it.startswith(("reqadd", "rspadd"))))
            self._add(*(it for it in fields if it.startswith(("reqadd", "rspadd"))))
            for answer in sorted(rng.sample(_ANSWERS, rng.choice((0, 0, 1, 2))), key=lambda it: it[0] == "r"):
                self._add(f"{answer} {self._condition()}")
            self._maybe(0.3, *_MODES)

    def _write_frontend(self, port, is_http):
        rng = self._rng
        is_listen, is_by_name = rng.random() < 0.3, not is_http and rng.random() < 0.5
        self._add(f"{'listen' if is_listen else 'frontend'} f{port}", f"mode {'http' if is_http else 'tcp'}")
        self._add_binds(port, is_http, is_by_name)
        self._add_harmless("frontend", is_http)
        self._add_rules(["connection"] if is_by_name else ["connection", "content"], is_http)
        kind = "http" if is_http else "name" if is_by_name else "tcp"
        if is_http:
            self._maybe(0.25, "monitor-uri /up")
            self._maybe(0.1, "stats enable\nstats uri /admin\nstats auth judge:secret")
            for _ in range(rng.choice((0, 1, 2, 3))):
                condition = self._condition()
                self._add(f"use_backend {self._choose_backend(kind)} {condition}")
        elif is_by_name:
            hello, waits = f"{rng.choice(('req.', 'req_'))}ssl_hello_type 1", "tcp-request content accept if"
            self._add("tcp-request inspect-delay 5s")
            self._add(rng.choice((f"{waits} {{ {hello} }}", f"acl hello {hello}\n{waits} hello")))
            names = ("-i git.example.org", "-m end .apps.example.org", "-m end apps.example.org", "-m end .example.org")
            for name in rng.sample(names, rng.randint(1, 3)):
                fetch = rng.choice(("req.ssl_sni", "req_ssl_sni"))
                self._add(f"use_backend {self._choose_backend(kind)} if {{ {fetch} {name} }}")
        elif any(it == Port(port + 2, "tls") for it in self._file.ports):
            self._add(f"use_backend {self._choose_backend(kind)} if {{ ssl_fc_sni -i other.test }}")
        if is_listen:
            self._add_servers(kind, f"f{port}")
        elif rng.random() < 0.9 or kind == "tcp":
            self._add(f"default_backend {self._choose_backend(kind)}")

    def _add_binds(self, port, is_http, is_by_name):
        rng = self._rng
        places = (":{0}", "*:{0}", "127.0.0.1:{0}", ":::{0}", ":::{0} v6only", ":::{0} v4v6", "127.0.0.1:{0},::1:{0}")
        self._add(f"bind {rng.choice((*places, ':{0}-{1}')).format(port, port + 1)} {rng.choice(_BIND_OPTIONS)}")
        self._file.ports += [Port(it, "name" if is_by_name else "plain") for it in (port, port + 1)]
        if not is_by_name and rng.random() < 0.4:
            files = rng.choice(("crt shop.example.org.pem", "crt {folder}/other.test.pem crt {folder}/certificates/"))
            self._add(f"bind :{port + 2} ssl {files} {rng.choice(_TLS_OPTIONS)}")
            self._file.ports.append(Port(port + 2, "tls"))

    def _choose_backend(self, kind):
        """Return the name of a new backend, or now and then of one that another rule uses."""
        if (known := [name for name, its, _ in self._backends if its == kind == "http"]) and self._rng.random() < 0.3:
            return self._rng.choice(known)
        name, outer, self._file.lines = f"b{len(self._backends)}", self._file.lines, []
        self._add(f"backend {name}", f"mode {'http' if kind == 'http' else 'tcp'}")
        self._add_harmless("backend", kind == "http")
        self._add_rules(["content"] if kind != "name" else [], kind == "http")
        if kind == "http" and self._rng.random() < 0.08:
            self._add("errorfile 503 {folder}/200.http")
        else:
            self._add_servers(kind, name)
        self._backends.append((name, kind, self._file.lines))
        self._file.lines = outer
        return name

    def _add_servers(self, kind, name):
        rng = self._rng
        balance = rng.choice(("roundrobin",) * 5 + ("static-rr", "leastconn", "random", "source") * (kind != "name"))
        self._add(f"balance {balance}")
        is_sticky = balance == "source"
        if kind != "name" and rng.random() < 0.15:
            self._add("stick-table type ipv6 size 100")
            is_sticky |= (rule := rng.choice(("on src", "match src\nstick store-request src", "store-request src")))[
                0
            ] != "s"
            self._add(f"stick {rule}")
        elif not is_sticky and not (kind == "http" and self._maybe(0.25, "cookie SERVER insert indirect nocache")):
            self._maybe(0.1, "ignore-persist if TRUE")
        if kind == "http":
            self._maybe(0.2, "timeout server 700ms", "srvtimeout 700")
            if name.startswith("b") and rng.random() < 0.3:
                rewrite = f"http-request {rng.choice(_REWRITES)} {rng.choice(('', self._condition()))}"
                if not any(it.startswith("redirect") for it in self._file.lines):  # it would get the new path
                    self._add(rewrite)
        self._maybe(0.15, "option allbackups")
        port, options = (servers.HTTPS if kind == "name" else servers.HTTP), []
        lines, check = rng.choice(_CHECKS) if rng.random() < 0.7 and kind != "name" else ("", "")
        if kind == "http" and "ssl" not in lines + check and rng.random() < 0.25:
            trust = (
                "verify none",
                "ca-file ca.crt verifyhost inside.example",
                "ca-file ca.crt verifyhost inside.example sni str(inside.example) ciphers ECDHE+AESGCM",
                "ca-file ca.crt verifyhost wrong.example",
            )
            port, options = servers.HTTPS, ["ssl", rng.choice(trust[: 4 - bool(check)]) if self._verifies else ""]
        elif kind == "tcp" and "connect" not in lines and rng.random() < 0.4:
            options = [rng.choice(("send-proxy", "send-proxy-v2"))]
        self._add(
            lines, f"default-server inter {rng.choice((500, 1000, 1000, 1000))} rise 1 fall 1", "timeout check 5s"
        )
        options += [check, rng.choice(_SERVER_OPTIONS) if rng.random() < 0.15 else ""]
        for number in range(rng.choice((1, 2, 2, 3, 4))):
            address = f"127.{1 + self._seed // 250 % 250}.{self._seed % 250}.{len(self._file.backend_of) + 1}"
            own = rng.choice(
                ("", "", "", "backup", "backup", "weight 2", "weight 0", "disabled", "no-check", f"id {number + 9}")
            )
            self._add(f"server s{number} {address}:{port} {' '.join(options)} {own if number else ''} cookie s{number}")
            self._file.backend_of[address] = name
            self._file.hashed.update([address] * (is_sticky or balance in ("random", "leastconn")))
            self._file.sticky.update([address] * is_sticky)
