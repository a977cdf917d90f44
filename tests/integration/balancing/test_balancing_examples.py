"""The load balancers in examples/ and the checks in the guides of docs/how-to/serve work as they are written.

Whole files run in a real daemon, with an election of one node and servers that answer as Patroni and Vault document it.
The checks of databases meet the real ones, where these are installed.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import threading  # noqa: TID251 -- servers beside clients that block
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException

import pytest
import yaml
from tests.integration.backends import serve
from tests.integration.databases import check_from_guide, database, run_check
from tests.support.certificates import Authority
from tests.support.checkout import ROOT
from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip.status import problems_of, read_status
from kubevip.testing import free_port
from kubevip_import._command import convert
from kubevip_import._files import File
from kubevip_lab._network import sandbox
from kubevip_lab._network.daemon import Daemon
from kubevip_lab._network.network import SUBNET, open_network

VIP, BACKENDS = "10.77.0.75", ("10.77.0.81", "10.77.0.82", "10.77.0.83")


until = partial(wait_until, ignoring=(OSError, HTTPException))


def connect(port, authority=None, name=None):
    connection = HTTPConnection(name or VIP)
    connection.sock = socket.create_connection((VIP, port), 20)
    if authority is not None:
        connection.sock = authority.client().wrap_socket(connection.sock, server_hostname=name)
    return connection


def ask(connection, path="/", method="GET"):
    connection.request(method, path)
    response = connection.getresponse()
    return response.status, response.read().decode(), response.headers


@contextmanager
def running(example, folder):
    """Run an example on a host that has its backends' addresses as well; the body runs on that host."""
    text = (ROOT / "examples" / example).read_text().replace("192.168.", "10.77.").replace("/etc/kubevip", str(folder))
    text = text.replace("/etc/letsencrypt", str(folder))
    (folder / example).write_text(yaml.safe_dump({**yaml.safe_load(text), "elections": {"single": {}}}))
    with open_network() as network:
        host = network.add_host("n1", SUBNET[70])
        command = [sys.executable, "-m", "kubevip_keeper", "run", "--config", str(folder / example)]
        command += ["--node", "n1", "--state-dir", str(folder / "state")]
        daemon = Daemon(host=host, arguments=command, log=folder / "log", environment=dict(os.environ))
        with host.entered():
            for address in BACKENDS:
                subprocess.run(["ip", "address", "add", f"{address}/32", "dev", "e0"], check=True)
            daemon.start()
            try:
                yield
            finally:
                daemon.kill()
                print((folder / "log").read_text(), file=sys.stderr)


@pytest.mark.netns
def test_clients_follow_patronis_primary(tmp_path):
    primary = [BACKENDS[0]]

    def api(address, request):
        return 200 if (request.path == "/primary") == (address == primary[0]) else 503, ""

    def who(port):
        return {ask(connect(port))[1] for _ in range(6)}

    def is_cut(connection):
        with suppress(ConnectionError):
            return not ask(connection)
        return True

    def body():
        with running("patroni.yaml", tmp_path):
            for address in BACKENDS:
                serve(address, 8008, api)
                serve(address, 5432, lambda address, _: (200, address))
            until(lambda: (who(5000), who(5001) <= {*BACKENDS[1:]}), ({BACKENDS[0]}, True))
            session = connect(5000)
            assert ask(session)[1] == BACKENDS[0]
            primary[0] = BACKENDS[1]
            until(lambda: is_cut(session), True)
            until(lambda: who(5000), {BACKENDS[1]})

    sandbox.call(body)


@pytest.mark.netns
def test_challenges_reach_certbot_and_stray_ones_harm_nothing(tmp_path):
    """The files are links into an archive, as certbot has them; a renewal points them to new files."""
    name, challenge = "shop.example.org", "/.well-known/acme-challenge/token"
    (live := tmp_path / "live" / name).mkdir(parents=True)

    def issue(number):
        (archive := tmp_path / f"archive{number}").mkdir()
        authority = Authority(archive)
        for file in (live / "fullchain.pem", live / "privkey.pem"):
            file.unlink(missing_ok=True)
            file.symlink_to(authority.issue(name))
        return authority

    def read_plain_listener():
        status = read_status(Client(tmp_path / "state").request("status"))
        problems = [it.message for it in problems_of(status) if "plain" in it.message]
        return [it.connect_errors > 0 for it in status.listeners if it.name == "plain"], problems

    def body():
        first = issue(1)
        with running("certbot.yaml", tmp_path):
            for address in BACKENDS:
                serve(address, 8080, lambda *_: (200, "shop"))
            until(lambda: ask(connect(443, first, name))[:2], (200, "shop"))
            until(lambda: (ask(connect(80))[0], ask(connect(80), challenge)[0]), (301, 502))
            until(read_plain_listener, ([True], []))
            serve("127.0.0.1", 8402, lambda _, request: (200, request.path))
            assert ask(connect(80), challenge)[:2] == (200, challenge)
            second = issue(2)
            until(lambda: ask(connect(443, second, name))[:2], (200, "shop"))

    sandbox.call(body)


@pytest.mark.netns
def test_requests_reach_vaults_active_node(tmp_path):
    authority, name = Authority(tmp_path), "vault.example.org"
    (tmp_path / "ca.pem").symlink_to(authority.file)  # the example's name
    context, health = authority.server(name), dict(zip(BACKENDS, (429, 200, 503), strict=True))

    def vault(address, request):
        return (health[address], "") if request.path == "/v1/sys/health" else (200, f"{request.command} {address}")

    def listed():
        return {ask(connect(8200, authority, name), "/v1/secret", "LIST")[1] for _ in range(6)}

    def body():
        with running("vault.yaml", tmp_path):
            for address in BACKENDS:
                serve(address, 8200, vault, context)
            until(listed, {f"LIST {BACKENDS[1]}"})

    sandbox.call(body)


@pytest.mark.netns
def test_site_redirects_routes_and_edits(tmp_path):
    authority, name = Authority(tmp_path), "www.example.org"
    authority.issue(name)

    def site(address, request):
        if request.path == "/healthz":
            return 200, "ok" if request.headers["Host"] == name else "unknown site"
        return 200, f"{request.server.server_address[1]} {request.path} {request.headers['X-Forwarded-Port']}"

    def secure(path):
        return ask(connect(443, authority, name), path)

    def body():
        with running("site.yaml", tmp_path):
            for address, port in zip(BACKENDS, (8080, 8080, 9000), strict=True):
                serve(address, port, site)
            until(lambda: [secure(it)[1] for it in ("/a", "/api/b?c")], ["8080 /a 443", "9000 /b?c 443"])
            headers = secure("/")[2]
            assert (headers["Strict-Transport-Security"], headers["Server"]) == ("max-age=31536000", None)
            assert secure("/api/../admin")[0] == 403
            status, _, headers = ask(connect(80, name=name), "/a?b")
            assert (status, headers["Location"]) == (301, f"https://{name}/a?b")
            command = [sys.executable, "-m", "kubevip_keeper", "status", "--check", "--state-dir", tmp_path / "state"]
            until(lambda: subprocess.run(command, check=False).returncode, 0)

    sandbox.call(body)


# Databases


def check_from_haproxy(option, port):
    """Run the import of one of HAProxy's checks once, and return its result."""
    text = f"listen a\nbind :80\noption {option}\ntimeout check 20s\nserver a 127.0.0.1:{port} check"
    return run_check(convert([File(name="a", text=text)]).sections["loadBalancers"]["a"]["healthCheck"], port)


@pytest.mark.process
def test_check_of_redis_passes_on_the_primary_alone():
    port = free_port()
    with database(["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]):
        until(lambda: check_from_guide("Redis", port), "")
        until(lambda: check_from_haproxy("redis-check", port), "")
        with socket.create_connection(("127.0.0.1", port)) as admin:
            admin.sendall(b"REPLICAOF 127.0.0.1 %d\r\n" % free_port())
            until(lambda: check_from_guide("Redis", port), "its answer lacks 'role:master'")


@pytest.mark.process
def test_imported_checks_pass_on_a_choosy_nginx():
    """It refuses a handshake without a known name, and a request with an unknown host."""
    tls, plain = free_port(), free_port()
    paths = "".join(f"{it}_temp_path .;" for it in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    servers = f"server {{listen 127.0.0.1:{tls} ssl; ssl_reject_handshake on;}} server {{listen 127.0.0.1:{plain};"
    servers += "if ($http_host) {return 444;} return 200;}"
    text = f"daemon off; master_process off; pid pid; events {{}} http {{access_log off; {paths} {servers}}}"
    write = ["sh", "-c", 'echo "$0" > nginx.conf', text]
    with database(write, ["nginx", "-p", "FOLDER", "-c", "nginx.conf", "-e", "stderr"]):
        until(lambda: check_from_haproxy("ssl-hello-chk", tls), "")
        until(lambda: check_from_haproxy("httpchk", plain), "")
        assert check_from_haproxy("ssl-hello-chk", plain) != ""


@pytest.mark.process
def test_check_of_smtp_passes():
    def answer():
        with suppress(OSError):
            while True:
                with listening.accept()[0] as sock, sock.makefile("rb") as lines, suppress(OSError):
                    sock.sendall(b"220 mail\r\n")
                    if lines.readline().startswith(b"HELO "):
                        sock.sendall(b"250 mail\r\n")
                        lines.readline()

    with socket.create_server(("127.0.0.1", 0)) as listening:
        threading.Thread(target=answer, daemon=True).start()
        until(lambda: check_from_guide("SMTP", listening.getsockname()[1], guide="load-balancing"), "")
        listening.shutdown(socket.SHUT_RDWR)


@pytest.mark.long
@pytest.mark.slow
def test_check_of_postgresql_passes():
    port = free_port()
    make = ["initdb", "--no-sync", "-U", "postgres", "-A", "trust", "FOLDER/data"]
    with database(make, ["postgres", "-D", "FOLDER/data", "-k", "FOLDER", "-h", "127.0.0.1", "-p", str(port)]):
        until(lambda: check_from_guide("PostgreSQL", port), "")
        until(lambda: check_from_haproxy("pgsql-check user postgres", port), "")


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.timeout(300)
def test_check_of_mysql_passes():
    found = shutil.which("mysqld")  # MariaDB has a program of that name, too
    if not found or "MariaDB" in subprocess.run([found, "--version"], capture_output=True, text=True).stdout:
        pytest.skip("Oracle's MySQL is not installed")
    port, mysqld = free_port(), ["mysqld", "--no-defaults", "--datadir=FOLDER/data"]
    listen = ["--bind-address=127.0.0.1", f"--port={port}", "--socket=FOLDER/socket", "--mysqlx=0"]
    with database(
        [*mysqld, "--initialize-insecure"],
        [shutil.which("sh"), "-c", "echo 'CREATE USER kubevip;' > init.sql"],
        [*mysqld, *listen, "--init-file=FOLDER/init.sql"],
    ):
        until(lambda: check_from_guide("MySQL", port), "")


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.timeout(300)
def test_check_of_mariadb_passes():
    port, options = free_port(), ["--no-defaults", "--datadir=FOLDER/data", "--innodb-log-file-size=8M"]
    user = ["sh", "-c", "echo \"CREATE USER kubevip@'127.0.0.%';\" > FOLDER/init.sql"]
    listen = ["--bind-address=127.0.0.1", f"--port={port}", "--socket=FOLDER/socket", "--skip-name-resolve"]
    server = ["mariadbd", *options, *listen, "--init-file=FOLDER/init.sql"]
    with database(["mariadb-install-db", *options, "--skip-test-db"], user, server):
        until(lambda: check_from_guide("MariaDB", port), "")
        until(lambda: check_from_haproxy("mysql-check user kubevip", port), "")
        assert check_from_haproxy("mysql-check user stranger", port) != ""
        until(lambda: check_from_haproxy("mysql-check", port), "")
