"""The programs of `http.py`: the backends, and each load balancer with its configuration."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
import threading  # noqa: TID251 -- a server that blocks, while no loop runs
from collections.abc import Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from random import Random

from balancers import SPLICING, Subject, wait_until
from http_traffic import BODIES, FILES, SECTIONS

#: The ports of a load balancer, as distances from its first one.
PORTS = {"plain": 0, "tls": 1, "routed": 2, "trusting": 3, "chunked": 4}
CHUNKS = 100

NGINX = """
daemon off; pid {file}.pid; error_log /dev/null; worker_processes 1;
events {{ worker_connections 4096; }}
http {{
    access_log off; keepalive_requests 1000000000; client_body_temp_path {directory}; proxy_temp_path {directory};
    fastcgi_temp_path {directory}; uwsgi_temp_path {directory}; scgi_temp_path {directory};
    {content}
}}
"""
BACKEND = r"""
    sendfile on; tcp_nopush on; open_file_cache max=100; if_modified_since before;
    types {{ text/html html; text/css css; text/javascript js; image/png png; application/json json; }}
    server {{
        listen 127.0.0.1:8000 backlog=4096; root {directory}; add_header X-Request-Id $request_id;
        rewrite ^/section\d+(/.*) $1;
        location ~ \.(css|js|png)$ {{ expires 7d; }}
        location ~ \.html$ {{
            add_header Set-Cookie "session=$request_id; Path=/; HttpOnly; SameSite=Lax";
            add_header Set-Cookie "seen=$msec; Max-Age=86400";
            add_header Content-Security-Policy "default-src 'self'; script-src 'nonce-$request_id'";
            add_header Vary "Accept-Encoding, Cookie";
        }}
        location /api/ {{
            default_type application/json; add_header x-request-id $request_id; add_header cache-control no-store;
            if ($request_method = DELETE) {{ return 204; }}
            if ($request_method = POST) {{ return 201 '{{"id": "$request_id", "self": "$uri"}}'; }}
            return 200 '{{"id": "$request_id", "self": "$request_uri", "trace": "$http_traceparent", "at": $msec}}';
        }}
    }}
"""
NGINX_PROXY = """
    upstream back {{ server 127.0.0.1:8000; keepalive 256; keepalive_requests 1000000000; }}
    upstream chunks {{ server 127.0.0.1:8001; keepalive 256; keepalive_requests 1000000000; }}
    proxy_http_version 1.1; proxy_max_temp_file_size 0; proxy_buffer_size 16k; proxy_buffers 8 64k;
    proxy_set_header Connection ""; proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem};
    server {{ listen {plain} backlog=4096; listen {tls} ssl backlog=4096; location / {{ proxy_pass http://back; }} }}
    server {{ listen {routed}; {routes} }}
    server {{ listen {trusting}; access_log {file}.log combined buffer=64k flush=1s;
        set_real_ip_from 127.0.0.0/8; set_real_ip_from 10.0.0.0/8; real_ip_header X-Forwarded-For; real_ip_recursive on;
        location / {{ proxy_pass http://back; }} }}
    server {{ listen {chunked}; location / {{ proxy_pass http://chunks; }} }}
"""
HAPROXY = """
global
    nbthread 1
    maxconn 2048
    {tuning}
defaults
    mode http
    timeout connect 5s
    timeout client 60s
    timeout server 60s
    option forwardfor
    http-reuse always
    {options}
frontend plain
    bind :{plain}
    bind :{tls} ssl crt {pem}
    default_backend back
frontend routed
    bind :{routed}
    use_backend %[path,map_beg({file}.map)]
frontend trusting
    bind :{trusting}
    log stdout format raw local0
    option httplog clf
    capture request header Referer len 200
    capture request header User-Agent len 200
    http-request set-src hdr_ip(X-Forwarded-For) if {{ src 127.0.0.0/8 10.0.0.0/8 }}
    default_backend back
backend back
    server one 127.0.0.1:8000
listen chunked
    bind :{chunked}
    server one 127.0.0.1:8001
"""
SPLICE = {"tuning": "tune.pipesize 1048576\n    tune.bufsize 65536", "options": "option splice-response"}


@contextmanager
def run_subjects(directory: Path, names: Sequence[str], programs: Mapping[str, str]) -> Generator[list[Subject]]:
    """Run the backends and the load balancers `names`. `programs` has the command of each kubevip."""
    _write_site(directory)
    pem = _make_certificate(directory)
    subjects: list[Subject] = []
    with ExitStack() as stack:

        def start(command: Sequence[str], file: Path, *ports: int) -> int:
            with file.with_suffix(".out").open("w") as output:
                started = stack.enter_context(subprocess.Popen(command, stdout=output))
            stack.callback(started.terminate)
            for port in ports:
                wait_until(partial(_accepts, port), f"{command[0]} listens")
            return started.pid

        file = directory / "backend"
        start(_configure_nginx(file, BACKEND.format(directory=directory)), file, 8000)
        start([sys.executable, __file__], directory / "chunks", 8001)
        for index, name in enumerate(names):
            file = directory / f"proxy{index}"
            ports = {kind: 8010 + 10 * index + offset for kind, offset in PORTS.items()}
            if name in programs:
                command = _configure_kubevip(file, programs[name], ports, pem)
            elif name == "nginx":
                routes = " ".join(f"location /{it}/ {{ proxy_pass http://back; }}" for it in SECTIONS)
                command = _configure_nginx(file, NGINX_PROXY.format(**ports, pem=pem, file=file, routes=routes))
            else:
                tuned = SPLICE if name == SPLICING else dict.fromkeys(SPLICE, "")
                file.with_suffix(".map").write_text("".join(f"/{it}/ back\n" for it in SECTIONS))
                file.write_text(HAPROXY.format(**ports, **tuned, pem=pem, file=file))
                command = ["haproxy", "-db", "-f", str(file)]
            subjects.append(Subject(name=name, port=ports["plain"], pid=start(command, file, *ports.values())))
        yield subjects


def _accepts(port: int) -> bool:
    with socket.create_connection(("127.0.0.1", port)):
        return True


def _write_site(directory: Path) -> None:
    directory.chmod(0o755)  # the workers of nginx are nobody
    rng = Random(0)
    for name, size in ({it: rng.randint(300, 5000) for it in FILES} | BODIES).items():
        (directory / name).write_bytes(rng.randbytes(size))
        modified = rng.randint(1_600_000_000, 1_700_000_000)  # before the browsers' If-Modified-Since
        os.utime(directory / name, (modified, modified))


def _make_certificate(directory: Path) -> Path:
    file = directory / "tls.pem"
    command = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=bench -keyout -"
    file.touch(0o600)
    file.write_bytes(subprocess.run(command.split(), check=True, capture_output=True).stdout)
    return file


def _configure_nginx(file: Path, content: str) -> list[str]:
    file.write_text(NGINX.format(file=file, directory=file.parent, content=content))
    return ["nginx", "-c", str(file)]


def _configure_kubevip(file: Path, program: str, ports: Mapping[str, int], pem: Path) -> list[str]:
    common = {"type": "http", "bindTo": "all", "backends": ["127.0.0.1:8000"]}
    keys: dict[str, dict[str, object]] = {
        "plain": {},
        "tls": {"http": {"tls": {"certificates": [{"certFile": str(pem)}]}}},
        "routed": {"http": {"routes": [{"path": f"/{it}", "backends": common["backends"]} for it in SECTIONS]}},
        "trusting": {"http": {"trustedProxies": ["127.0.0.0/8", "10.0.0.0/8"], "accessLog": {"file": f"{file}.log"}}},
        "chunked": {"backends": ["127.0.0.1:8001"]},
    }
    balancers = [{"name": name, "port": port, **common, **keys[name]} for name, port in ports.items()]
    file.write_text(json.dumps({"apiVersion": "kubevip/v1", "loadBalancers": balancers}))
    return [program, "run", f"--config={file}", f"--state-dir={file}.state", "--log-level=error"]


def serve_chunks() -> None:
    """Answer each GET with chunks of 100 to 300 bytes, in one write. nginx would merge such chunks."""
    rng = Random(0)
    head = b"HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\ntransfer-encoding: chunked\r\n"
    chunks = [b"%x\r\n%b\n\r\n" % (size, b"x" * (size - 1)) for size in range(100, 301)]
    bodies = [b"".join(rng.choices(chunks, k=CHUNKS)) for _ in range(100)]

    def answer(client: socket.socket) -> None:
        request = b""
        with client, suppress(OSError):
            while more := client.recv(65536):
                request += more
                if request.endswith(b"\r\n\r\n"):
                    request = b""
                    body = rng.choice(bodies)
                    client.sendall(b"%bx-request-id: %x\r\n\r\n%b0\r\n\r\n" % (head, rng.getrandbits(128), body))

    with socket.create_server(("127.0.0.1", 8001)) as server:
        server.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while True:
            threading.Thread(target=answer, args=(server.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    serve_chunks()
