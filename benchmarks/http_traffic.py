"""The requests of `http.py`, and the script with which wrk sends them.

Each kind of traffic has many seeded requests. wrk sends them in turn, and writes a new serial number into one header
each time, so no two requests have the same headers.
"""

from __future__ import annotations

import base64
import json
import uuid
from collections.abc import Callable
from functools import cache, partial
from ipaddress import IPv4Address, IPv6Address
from pathlib import Path
from random import Random

REQUESTS = 20_000
#: Marks the place of the serial number, which has 16 digits.
SERIAL = "\x01"
SCRIPT = r"""
local before, after = {{}}, {{}}
local serial = os.time() * 1e6
function init()
    for first, second in io.open("{file}", "rb"):read("*a"):gmatch("([^\1]*)\1([^\2]*)\2") do
        table.insert(before, first)
        table.insert(after, second)
    end
end
function request()
    serial = serial + 1
    local index = serial % #before + 1
    return before[index] .. string.format("%016x", serial) .. after[index]
end
"""

SECTIONS = tuple(f"section{number}" for number in range(100))
#: `Sec-Fetch-Dest` and `Accept` for each type of file.
TYPES = {
    "html": ("document", "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8"),
    "css": ("style", "text/css,*/*;q=0.1"),
    "js": ("script", "*/*"),
    "png": ("image", "image/avif,image/webp,image/apng,image/svg+xml,image/*,*/*;q=0.8"),
    "json": ("empty", "application/json, text/plain, */*"),
}
FILES = tuple(f"file-{number}.{suffix}" for number in range(10) for suffix in TYPES)
HOSTS = ("www.example.org", "shop.example.org", "static.example.org", "intranet.example.org:8443")
LANGUAGES = ("en-US,en;q=0.9", "en-GB,en;q=0.5", "de-DE,de;q=0.9,en-US;q=0.8,en;q=0.7", "fr-FR,fr;q=0.9", "ja")

#: The `User-Agent` of each client, and its headers in its own order and spelling.
BROWSERS = {
    "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/1{}.0.0.0 Safari/537.36": (
        "Host Connection sec-ch-ua-platform User-Agent sec-ch-ua sec-ch-ua-mobile Upgrade-Insecure-Requests Accept "
        "Sec-Fetch-Site Sec-Fetch-Mode Sec-Fetch-Dest Referer Accept-Encoding Accept-Language Cookie If-Modified-Since"
    ),
    "Mozilla/5.0 (X11; Linux x86_64; rv:1{0}.0) Gecko/20100101 Firefox/1{0}.0": (
        "Host User-Agent Accept Accept-Language Accept-Encoding Connection Referer Cookie Upgrade-Insecure-Requests "
        "Sec-Fetch-Dest Sec-Fetch-Mode Sec-Fetch-Site If-Modified-Since Priority"
    ),
    "Mozilla/5.0 (iPhone; CPU iPhone OS 18_6 like Mac OS X) AppleWebKit/605.1.15 Version/{}.0 Mobile Safari/604.1": (
        "Host Accept Sec-Fetch-Site Cookie If-Modified-Since Sec-Fetch-Dest Accept-Language Sec-Fetch-Mode User-Agent "
        "Referer Accept-Encoding Connection"
    ),
}
API_CLIENTS = {
    "node": "host connection content-type authorization traceparent accept user-agent accept-encoding content-length",
    "reqwest/0.12.9": "authorization x-request-id traceparent content-type accept user-agent host content-length",
    "Go-http-client/1.1": "Host User-Agent Content-Length Authorization Content-Type Traceparent Accept-Encoding",
    "python-requests/2.32.3": (
        "Host User-Agent Accept-Encoding Accept Connection Authorization traceparent Content-Length Content-Type"
    ),
    "okhttp/4.12.0": (
        "Authorization X-Request-ID traceparent Content-Type Content-Length Host Connection Accept-Encoding User-Agent"
    ),
}
CDNS = (
    "X-Forwarded-For CF-RAY X-Forwarded-Proto CF-Visitor CF-Connecting-IP CDN-Loop",
    "X-Amz-Cf-Id Via X-Forwarded-For X-Forwarded-Port X-Forwarded-Proto",
    "x-real-ip x-forwarded-for x-forwarded-host x-forwarded-proto x-request-id",
)


def _make_token(rng: Random, size: int) -> str:
    return base64.urlsafe_b64encode(rng.randbytes(size)).decode()[:size]


def _format_headers(names: str, values: dict[str, str]) -> str:
    return "".join(f"{name}: {values[name.lower()]}\r\n" for name in names.split() if name.lower() in values)


def _make_cdn_headers(rng: Random, host: str) -> str:
    client = str(IPv4Address("198.18.0.0") + rng.getrandbits(17))
    if rng.random() < 0.3:
        client = str(IPv6Address("2001:db8::") + rng.getrandbits(96))
    values = {
        "x-forwarded-for": rng.choice((client, client, f"{client}, 10.0.0.{rng.randint(1, 20)}")),
        "x-forwarded-host": host,
        "x-forwarded-port": "443",
        "x-forwarded-proto": "https",
        "x-real-ip": client,
        "x-request-id": rng.randbytes(16).hex(),
        "cf-connecting-ip": client,
        "cf-ray": f"{rng.randbytes(8).hex()}-FRA",
        "cf-visitor": '{"scheme":"https"}',
        "cdn-loop": "cloudflare; loops=1",
        "x-amz-cf-id": _make_token(rng, 56),
        "via": f"2.0 {rng.randbytes(16).hex()}.cdn.example (CloudFront)",
    }
    return _format_headers(rng.choice(CDNS), values)


def make_browser_request(rng: Random, *, path: str = "", has_cdn: bool = False, connection: str = "keep-alive") -> str:
    """Return a GET for `path`, or else for one of the site's files, of which a tenth are in the browser's cache."""
    agent, names = rng.choice(list(BROWSERS.items()))
    version = rng.randint(20, 42)
    host = rng.choice(HOSTS)
    file = rng.choice(FILES)
    destination, accept = TYPES[file.partition(".")[2]]
    cookies = [f"{name}={_make_token(rng, rng.randint(8, 64))}" for name in ("session", "csrftoken", "_ga", "consent")]
    values = {
        "host": host,
        "connection": connection,
        "user-agent": agent.format(version),
        "accept": accept,
        "accept-encoding": rng.choice(("gzip, deflate, br, zstd", "gzip, deflate, br")),
        "accept-language": rng.choice(LANGUAGES),
        "referer": f"https://{host}/{rng.choice(SECTIONS)}/article-{rng.getrandbits(16)}",
        "cookie": "; ".join([*rng.sample(cookies, rng.randint(0, 4)), f"seen={SERIAL}"]),
        "sec-ch-ua": f'"Chromium";v="1{version}", "Not=A?Brand";v="24", "Google Chrome";v="1{version}"',
        "sec-ch-ua-mobile": "?0",
        "sec-ch-ua-platform": '"Windows"',
        "sec-fetch-dest": destination,
        "sec-fetch-mode": "no-cors",
        "sec-fetch-site": rng.choice(("same-origin", "same-site")),
        "priority": f"u={rng.randint(0, 5)}, i",
    }
    if destination == "document":
        values |= {"upgrade-insecure-requests": "1", "sec-fetch-mode": "navigate"}
    if not path and rng.random() < 0.1:
        values["if-modified-since"] = "Wed, 01 Jan 2025 00:00:00 GMT"
    path = path or f"/{rng.choice(SECTIONS)}/{file}"
    query = rng.choice(("", "", f"?v={_make_token(rng, 8)}", f"?q=caf%C3%A9+{_make_token(rng, 6)}&utm_source=mail"))
    forwarding = _make_cdn_headers(rng, host) if has_cdn else ""
    return f"GET {path}{query} HTTP/1.1\r\n{_format_headers(names, values)}{forwarding}\r\n"


def make_api_request(rng: Random) -> str:
    """Return a call with a bearer token and a trace id. Four in five calls have a body."""
    agent, names = rng.choice(list(API_CLIENTS.items()))
    [method] = rng.choices(("POST", "PUT", "PATCH", "GET", "DELETE"), (60, 10, 10, 15, 5))
    values = {
        "host": "api.example.org",
        "connection": "Keep-Alive" if agent.startswith("okhttp") else "keep-alive",
        "user-agent": agent,
        "accept": rng.choice(("*/*", "application/json")),
        "accept-encoding": rng.choice(("gzip", "gzip, deflate")),
        "authorization": f"Bearer {_make_token(rng, rng.randint(200, 440))}",
        "traceparent": f"00-{rng.randbytes(16).hex()}-{SERIAL}-01",
        "x-request-id": str(uuid.UUID(bytes=rng.randbytes(16))),
    }
    body = ""
    if method not in ("GET", "DELETE"):
        body = json.dumps({"count": rng.randint(1, 99), "note": _make_token(rng, rng.randint(0, 275))})
        values |= {"content-type": "application/json", "content-length": str(len(body))}
    path = f"/api/{rng.choice(('orders', 'users', 'events'))}/{rng.getrandbits(24)}"
    query = rng.choice(("", "", f"?fields=id,name&cursor={_make_token(rng, 12)}"))
    return f"{method} {path}{query} HTTP/1.1\r\n{_format_headers(names, values)}\r\n{body}"


BODIES = {"64kB": 64 << 10, "1MB": 1 << 20}
TRAFFIC: dict[str, Callable[[Random], str]] = {
    "browsers": make_browser_request,
    "api": make_api_request,
    "cdn": partial(make_browser_request, has_cdn=True),
    "closing": partial(make_browser_request, connection="close"),
    **{name: partial(make_browser_request, path=f"/{name}") for name in BODIES},
}


@cache
def prepare_script(traffic: str, directory: Path) -> str:
    """Write the requests of one kind of traffic into `directory`, and return the Lua that sends them."""
    rng = Random(0)
    file = directory / f"{traffic}.requests"
    file.write_text("".join(TRAFFIC[traffic](rng) + "\x02" for _ in range(REQUESTS)))
    return SCRIPT.format(file=file)
