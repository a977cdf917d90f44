"""Everything that the guides assume besides kubevip: backends, a router, and the software on the nodes."""

import os
import socket
import subprocess
import threading  # noqa: TID251 -- the mail servers run beside a test without an event loop
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from tests.integration.how_to.guide import Reader, read_block
from tests.integration.how_to.machines import open_machines
from tests.support.certificates import Authority
from tests.support.servers.pebble import open_pebble

from kubevip_lab._network.network import SUBNET

NODES = ("n1", "n2", "n3", "n4")
LEASED_ADDRESS = "10.77.0.150"
#: The nodes' /etc/hosts leads this name to Pebble.
LETS_ENCRYPT = "acme-v02.api.letsencrypt.org"

_NGINX = """
daemon off; master_process off; user root; pid nginx.own-pid; events {}
http {
  access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp;
  scgi_temp_path tmp;
  SERVERS
}
"""

_WEB_SERVERS = """
server { listen 10.77.0.81:8080; listen 10.77.0.82:8080; return 200 "Welcome to the shop"; }
server { listen 10.77.0.83:8080; return 200 "Welcome to the blog"; }
server { listen 10.77.0.83:9001; return 200 "$http_host $http_x_forwarded_proto $http_x_forwarded_for"; }
server { listen 10.77.0.83:9000; return 200 "API $uri"; }
server { listen 9002; default_type text/html; return 200 "<title>$host at $server_addr</title>LONG_TEXT"; }
server { listen 10.77.0.81:9000 http2; listen 10.77.0.82:9000 http2; return 200 $server_protocol; }
ssl_certificate any.example.org.pem; ssl_certificate_key any.example.org.pem;
server { listen 10.77.0.80:443 ssl; listen 10.77.0.82:443 ssl; return 200 $server_addr; }
server { listen 10.77.0.81:443 ssl; return 200 "Welcome to Git"; }
server { listen 10.77.0.89:443 ssl; access_log chat.log; return 200; }
server {
  listen 10.77.0.88:443 ssl; ssl_certificate ca-site.pem; ssl_certificate_key ca-site.pem;
  location = /directory { proxy_pass https://10.77.0.88:14000/dir; }
}
""".replace("LONG_TEXT", "Welcome! " * 300)


class Site(Reader):
    """A reader's network. The host "servers" has the addresses of all backends, and keeps its files in `home`."""

    def __init__(self, machines):
        super().__init__(machines)
        self.home = machines.directory / "servers"
        self.home.mkdir()
        self.broken_mail_servers = set()
        self._processes = []
        self._contexts = ExitStack()  # they end with the sandbox
        self._authority = Authority(self.home)
        ca_file = str(self._authority.file)
        machines.environment |= {"CURL_CA_BUNDLE": ca_file, "SSL_CERT_FILE": ca_file, "no_proxy": "*"}
        # Hooks have a fixed PATH, and need `systemctl` too. The mount exists only in the sandbox.
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/usr/local/sbin"], check=True)
        subprocess.run(["install", Path(__file__).with_name("bin") / "systemctl", "/usr/local/sbin"], check=True)
        machines.network.add_host("router", SUBNET[1])
        machines.network.add_host("servers", SUBNET[80])
        for number in (81, 82, 83, 88, 89):
            assert self._start("servers", f"ip address add {SUBNET[number]}/16 dev e0").wait() == 0
        for name in NODES:
            self._install(name)

    def _install(self, name):
        self.machines.isolate_processes(name)
        self.add_default_route(name)
        home = self.machines.directory / name
        (home / "nginx.conf").write_text(_NGINX.replace("SERVERS", f"server {{ listen 8080; return 200 {name}; }}"))
        (home / "etc/hosts").unlink()  # a link to the real file
        hosts = f"127.0.0.1 localhost {name}\n10.77.0.88 {LETS_ENCRYPT}\n10.77.0.89 chat.example.org\n"
        (home / "etc/hosts").write_text(hosts)

    def _start(self, host, command):
        with self.machines.network.hosts[host].entered():
            process = subprocess.Popen(command.split(), cwd=self.home, env=self.machines.environment)
        self._processes.append(process)
        return process

    def add_default_route(self, name):
        self.run(name, "ip route replace default via 10.77.0.1")

    def prepare(self, name):
        """Give a new machine what the guides have set up on the others."""
        self.run(name, "systemctl start nginx; sysctl -w net.ipv4.ip_forward=1")

    def reinstall(self, name):
        self.machines.power_off(name)
        self.machines.reinstall(name)
        self._install(name)
        self.prepare(name)

    def start_web_servers(self):
        self._authority.issue("*.example.org")
        self._authority.issue(LETS_ENCRYPT).rename(self.home / "ca-site.pem")
        (self.home / "nginx.conf").write_text(_NGINX.replace("SERVERS", _WEB_SERVERS))
        self._start("servers", f"nginx -e stderr -p {self.home} -c nginx.conf")
        for name in ("shop", "blog", "wiki"):
            self.run("n1", f"cp {self._authority.issue(f'{name}.example.org')} .")

    def start_ca(self):
        """Start Pebble, and let all machines trust its certificates."""
        entered = self.machines.network.hosts["servers"].entered
        opened = open_pebble(self.home, "10.77.0.88", self._authority, sites_at="10.77.0.75", entered=entered)
        pebble = self._contexts.enter_context(opened)
        with self._authority.file.open("a") as trusted:
            trusted.write(pebble.root.read_text())

    def start_mail_servers(self):
        with self.machines.network.hosts["servers"].entered():
            listener = socket.create_server(("", 993))
        context = self._authority.server("mail.example.org")

        def greet(connection):
            address = connection.getsockname()[0]
            with suppress(OSError), connection, context.wrap_socket(connection, server_side=True) as stream:
                stream.sendall(f"* {'BYE' if address in self.broken_mail_servers else 'OK'} {address}\r\n".encode())
                stream.recv(100)
                stream.unwrap()

        def accept():
            while True:
                threading.Thread(target=greet, args=[listener.accept()[0]], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()

    def start_dns_servers(self):
        self._start_dnsmasq("servers", "--host-record=example.org,192.0.2.99")

    def start_dhcp_server(self):
        pool = f"--dhcp-range={LEASED_ADDRESS},{LEASED_ADDRESS},1h"
        self._start_dnsmasq("router", f"--port=0 --no-ping {pool} --dhcp-leasefile={self.home}/leases")

    def _start_dnsmasq(self, host, options):
        self._start(host, f"dnsmasq --no-daemon --conf-file=/dev/null --no-resolv {options}")

    def start_router(self):
        configuration = read_block("docs/how-to/serve/bgp.md", "Configure the router", "")
        (self.home / "bird.conf").write_text(configuration)
        self.machines.network.forward("router")
        self._start("router", "bird -f -c bird.conf -s bird.sock")
        # After a redirect, the client would bypass the router.
        self.run("admin", "sysctl -w net.ipv4.conf.all.accept_redirects=0 net.ipv4.conf.e0.accept_redirects=0")
        self.run("admin", "ip route add 192.0.2.0/24 via 10.77.0.1")

    def start_nginx_on_nodes(self):
        for name in ("n1", "n2", "n3"):
            self.run(name, "systemctl start nginx")

    def start_mariadb(self):
        """Start one server for all three addresses. test_one_database.py tests the switch between servers."""
        (self.home / "mariadb").mkdir()
        options = f"--datadir={self.home}/mariadb --socket=socket --innodb-log-file-size=8M --skip-name-resolve"
        self._start("servers", f"mariadbd --no-defaults --user=root --skip-grant-tables --log-error=log {options}")

    def start_postgresql(self):
        """Start a primary on n1, and replicas on n2 and n3."""
        self.run("n1", "sudo -u postgres initdb --no-sync -U postgres --auth-host scram-sha-256 postgresql")
        self.run("n1", "echo \"listen_addresses = '*'\" >>postgresql/postgresql.conf")
        # A server that is killed would leave its files in the real /dev/shm.
        self.run("n1", "echo 'dynamic_shared_memory_type = mmap' >>postgresql/postgresql.conf")
        self.run("n1", "echo 'host replication all samenet trust' >>postgresql/pg_hba.conf")
        self.run("n1", "echo 'host all all samenet scram-sha-256' >>postgresql/pg_hba.conf")
        self.run("n1", "systemctl start postgresql")
        for replica in ("n2", "n3"):
            self.run(replica, "sudo -u postgres pg_basebackup -h 10.77.0.70 -c fast --no-sync -R -D postgresql")
            self.run(replica, "systemctl start postgresql")


@contextmanager
def open_site(programs=()):
    """Call this in a sandbox, with the paths of the servers that the test needs."""
    with open_machines() as machines:
        machines.environment["PATH"] += "".join(f"{os.pathsep}{Path(program).parent}" for program in programs)
        yield Site(machines)
