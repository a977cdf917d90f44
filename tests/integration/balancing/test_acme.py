"""Real daemons get certificates from Pebble, and a client that trusts only Pebble judges them.

CI runs the first section of the HTTP guide, in test_how_to.py. These tests take minutes.
"""

import json
import socket
import ssl
import subprocess
import threading  # noqa: TID251 -- the client runs beside a test without an event loop
import time
from contextlib import contextmanager
from itertools import cycle

import anyio
import pytest
import yaml
from tests.integration.how_to.guide import Reader, read_block
from tests.integration.how_to.machines import open_machines
from tests.integration.how_to.steps import VIP
from tests.support.acme_records import damage
from tests.support.certificates import Authority
from tests.support.networks.pair import find_program
from tests.support.servers.pebble import find_pebble, open_pebble
from tests.support.waiting import wait_until

from kubevip_acme._config import AcmeConfig
from kubevip_acme._records import Record
from kubevip_acme._store import Store
from kubevip_keeper.x509 import read_certificates
from kubevip_lab._network import sandbox

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(1200)]

SHOP, BLOG = "shop.example.org", "blog.example.org"
CA = "10.77.0.50"
#: A member has each certificate within this time.
COPY_SECONDS = 15

BALANCERS = """
- {name: redirect, type: http, port: 80, bindTo: [web], http: {redirectToHttps: true, acmeChallenges: true}}
- {name: sites, type: http, port: 443, bindTo: [web], http: {tls: {automaticCertificates: true},
   routes: [{path: /, answer: {status: 200, text: hello}}]}}
- {name: tcp, type: tcp, port: 8443, bindTo: [web], tcp: {tls: {automaticCertificates: true}},
   backends: [{address: 10.77.0.50, port: 14000}]}
"""


class Cluster(Reader):
    def __init__(self, machines, pebble):
        super().__init__(machines)
        self.pebble = pebble
        self._client = ssl.create_default_context(cafile=pebble.root)

    def form(self, options, *others):
        self.run("n1", f"kubevip init {VIP} {options}")
        for name in others:
            self.join(name, "n1")

    def join(self, name, member):
        self.run(name, f"kubevip join {VIP} --token {self.run(member, 'kubevip token').strip()}")

    def apply(self, node, names, **keys):
        home = self.machines.directory / node
        agent = {"group": "web", "acceptTerms": True, "names": names, "directory": self.pebble.url}
        added = {"agents": {"sites": {"type": "acme", **agent, "caFile": str(self.pebble.ca_file), **keys}}}
        config = yaml.safe_load((home / "etc/kubevip/config.yaml").read_text())
        (home / "next.yaml").write_text(yaml.safe_dump(config | added | {"loadBalancers": yaml.safe_load(BALANCERS)}))
        return self.run(node, "kubevip apply next.yaml")

    def fetch(self, name, port=443):
        """Return the serial number of the valid certificate that a client gets."""
        with self.machines.network.hosts["admin"].entered():
            plain = socket.create_connection((VIP, port), 2)
        with plain, self._client.wrap_socket(plain, server_hostname=name) as connection:
            return connection.getpeercert()["serialNumber"]

    def wait_for_site(self, name, seconds=90):
        return wait_until(lambda: self.fetch(name), seconds=seconds, ignoring=OSError)

    def find_holder(self):
        return wait_until(lambda: len(found := self.machines.list_holders(VIP)) == 1 and found[0])

    def read_certificates(self, node):
        files = (self.machines.directory / node / "state/automatic-certificates").glob("*.pem")
        return {file.name: file.read_text() for file in files}

    def wait_for_copies(self, *nodes, seconds=COPY_SECONDS):
        def agree():
            first, *others = map(self.read_certificates, nodes)
            return first and all(it == first for it in others)

        wait_until(agree, seconds=seconds, ignoring=FileNotFoundError)

    def list_problems(self, node):
        status = json.loads(self.machines.check(node, "kubevip status --local --json"))
        return {(it["kind"], *it["objects"]) for it in status["problem_details"]}

    def move(self, node):
        wait_until(lambda: self.run(node, f"kubevip move web {node}"), ignoring=AssertionError)

    def boot(self, node):
        self.machines.power_on(node)
        self.run(node, "systemctl start kubevip")

    def wait_until_healthy(self, *nodes):
        for node in nodes:
            self.run(node, "kubevip status --check; kubevip status --ready")

    @contextmanager
    def under_a_client(self, name, fetch=None, *, allows_outage=True):
        """Yield the serial numbers that the client gets. Fail if it gets an invalid certificate."""
        serials, errors, stop = set(), [], threading.Event()

        def ask():
            while not stop.wait(0.1):
                try:
                    serials.add((fetch or self.fetch)(name))
                except ssl.SSLCertVerificationError as error:
                    errors.append(error)
                except OSError as error:
                    if not allows_outage:
                        errors.append(error)

        client = threading.Thread(target=ask)
        client.start()
        try:
            yield serials
        finally:
            stop.set()
            client.join()
        assert errors == []


def run_with_cluster(body, **settings):
    find_pebble()

    def inside():
        with open_machines() as machines:
            home = machines.directory / "admin"
            entered = machines.network.hosts["admin"].entered
            with open_pebble(home, CA, Authority(home), sites_at=VIP, entered=entered, **settings) as pebble:
                body(Cluster(machines, pebble))
                for log in machines.directory.glob("n?/log"):
                    assert "PRIVATE KEY" not in log.read_text()
                    assert "Traceback" not in log.read_text()

    sandbox.call(inside)


def test_three_machines_renew_through_three_failures():
    def body(cluster):
        machines, pebble = cluster.machines, cluster.pebble
        cluster.form("", "n2", "n3")
        cluster.apply("n1", [SHOP])
        cluster.wait_for_site(SHOP)
        cluster.wait_for_copies("n1", "n2", "n3")

        def kill(holder):
            machines.power_off(holder)
            yield
            cluster.boot(holder)

        def cut_off(holder):
            machines.network.cut(holder)
            yield
            machines.network.restore(holder)

        def replace(holder):
            machines.power_off(holder)
            yield
            machines.reinstall(holder)
            cluster.join(holder, cluster.find_holder())

        with cluster.under_a_client(SHOP) as serials:
            for fault in (kill, cut_off, replace):
                cluster.wait_until_healthy("n1", "n2", "n3")
                serial, orders, holder = cluster.fetch(SHOP), pebble.count_orders(), cluster.find_holder()
                wait_until(pebble.count_orders, orders + 1, seconds=120)
                for _ in fault(holder):  # during the order
                    wait_until(lambda: cluster.fetch(SHOP) != serial, ignoring=OSError)  # noqa: B023
                cluster.wait_for_copies("n1", "n2", "n3")
                assert pebble.count_orders() <= orders + 2
                cluster.wait_until_healthy(holder)
                cluster.move(holder)
                cluster.wait_for_site(SHOP, seconds=3)
        assert len(serials) == 4
        assert pebble.count_accounts() == 1

    run_with_cluster(body, lifetime=120)


def test_restart_and_edits_order_nothing():
    def body(cluster):
        machines, pebble = cluster.machines, cluster.pebble
        cluster.form("", "n2", "n3")
        cluster.apply("n2", [SHOP, BLOG])
        with pytest.raises((ssl.SSLError, ConnectionResetError)):  # the port is open
            cluster.fetch(SHOP)
        assert cluster.list_problems("n1") == {("acme-missing", BLOG, SHOP)}
        serial = cluster.wait_for_site(SHOP)
        assert wait_until(lambda: cluster.fetch(SHOP, port=8443), ignoring=OSError) == serial
        cluster.wait_for_copies("n1", "n2", "n3")

        cluster.apply("n3", [BLOG])
        wait_until(lambda: list(cluster.read_certificates("n1")), [f"{BLOG}.pem"])
        cluster.run("n1", "kubevip apply --previous")
        for node in ("n1", "n2", "n3"):
            machines.power_off(node)
        for node in ("n1", "n2", "n3"):
            cluster.boot(node)
        assert cluster.wait_for_site(SHOP) == serial
        time.sleep(15)  # noqa: TID251 -- a new holder orders after 10 s
        assert pebble.count_orders() == 2
        cluster.wait_until_healthy("n1", "n2", "n3")

        standby = next(it for it in ("n1", "n2") if it != cluster.find_holder())
        cluster.run(standby, f"kubevip acme renew {SHOP}", f"{SHOP} has a new certificate...")
        wait_until(lambda: cluster.fetch(SHOP) != serial)

        serial = cluster.fetch(BLOG)
        pebble.set_window(
            cluster.read_certificates("n1")[f"{BLOG}.pem"], "2020-01-01T00:00:00Z", "2020-01-02T00:00:00Z"
        )
        cluster.move(standby)  # a new holder asks the CA for its windows
        wait_until(lambda: cluster.fetch(BLOG) != serial, ignoring=OSError)
        assert pebble.count_orders() == 4

        shown = cluster.run("n1", "kubevip status --json; kubevip history --json; kubevip plan; kubevip doctor || :")
        assert "PRIVATE KEY" not in shown
        assert f"automatic-certificates/{SHOP}.pem" in shown  # which gives the metric of its expiry
        assert machines.check("n3", "find state/automatic-certificates -perm /077") == ""
        cluster.run("n3", "kubevip leave")
        assert machines.check("n3", "grep -rl 'PRIVATE KEY' state etc/kubevip || :") == ""

    run_with_cluster(body)


def test_damaged_disk_and_new_account_with_a_member_that_was_off():
    def body(cluster):
        machines, pebble = cluster.machines, cluster.pebble
        nodes = ("n1", "n2", "n3")

        def find_record(node, name):
            (file,) = (machines.directory / node).glob(f"state/automatic-certificates/acme/*-{name}.json")
            return file

        def list_accounts():
            return [json.loads(find_record(node, "").read_text())["pem"] for node in nodes]

        cluster.form("", "n2", "n3")
        cluster.apply("n1", [SHOP, BLOG])
        serial = cluster.wait_for_site(SHOP)
        cluster.wait_for_copies(*nodes)
        cluster.wait_until_healthy(*nodes)
        cluster.move("n1")

        with cluster.under_a_client(SHOP) as serials:
            machines.power_off("n3")
            file = find_record("n3", SHOP)
            good = file.read_text()
            file.write_text(json.dumps(damage(Record(**json.loads(good)), "key")._replace(revision=99)._asdict()))
            cluster.boot("n3")
            wait_until(file.read_text, good)
            cluster.wait_until_healthy(*nodes)
            cluster.move("n3")
            assert cluster.wait_for_site(SHOP) == serial
            assert pebble.count_orders() == 2

            cluster.move("n1")
            old = list_accounts()[0]
            machines.power_off("n3")
            cluster.run("n2", "kubevip acme replace-account", "Registered a new account, and deactivated ...")
            wait_until(lambda: cluster.fetch(SHOP) != serial)
            cluster.boot("n3")
            cluster.wait_for_copies(*nodes)
            wait_until(lambda: len({old, *list_accounts()}) == 2 and old not in list_accounts())
            cluster.wait_until_healthy(*nodes)
            cluster.move("n3")
            cluster.run("n3", f"kubevip acme renew {BLOG}")
        assert (len(serials), pebble.count_orders(), pebble.count_accounts()) == (2, 5, 2)

    run_with_cluster(body)


def test_wrong_name_is_reported_and_disturbs_no_other():
    def body(cluster):
        cluster.form("")
        cluster.pebble.point(BLOG, CA)
        cluster.apply("n1", [SHOP, BLOG])
        cluster.wait_for_site(SHOP)
        assert cluster.list_problems("n1") == {("acme-failed", BLOG)}
        for command in ("status", "doctor"):
            shown = " ".join(cluster.machines.run("n1", f"kubevip {command}").stdout.split())
            assert [it for it in (BLOG, "connection refused", "A and AAAA records") if it not in shown] == []

        cluster.run("n1", "systemctl stop kubevip; systemctl start kubevip")
        time.sleep(15)  # noqa: TID251 -- a new holder orders after 10 s
        assert cluster.pebble.count_orders() == 2

        assert cluster.machines.run("n1", f"kubevip acme renew {BLOG}").returncode == 1
        assert cluster.machines.run("n1", "kubevip acme renew other.example.org").returncode == 1
        cluster.pebble.point(BLOG, None)
        cluster.run("n1", f"kubevip acme renew {BLOG}")
        cluster.wait_for_site(BLOG)
        cluster.wait_until_healthy("n1")

    run_with_cluster(body)


def test_partitioned_pair_agrees_on_a_wildcard():
    def body(cluster):
        cluster.form("--pair", "n2")
        cluster.apply("n1", ["*.example.org"], dns={"command": cluster.pebble.dns_command})
        cluster.wait_for_site(SHOP)
        cluster.wait_for_copies("n1", "n2")

        cluster.machines.network.partition("n1", ["n2"])
        for node in ("n1", "n2"):
            cluster.run(node, "kubevip acme renew '*.example.org'")
        cluster.machines.network.heal()
        cluster.wait_for_copies("n1", "n2")
        assert cluster.pebble.count_orders() == 3

        serial = cluster.wait_for_site(BLOG)
        cluster.machines.power_off(cluster.find_holder())
        assert cluster.wait_for_site(BLOG) == serial

    run_with_cluster(body)


def test_pair_reports_a_name_or_an_agent_that_only_one_machine_has():
    def body(cluster):
        cluster.form("--pair", "n2")
        cluster.apply("n1", [SHOP])
        cluster.wait_for_site(SHOP)
        cluster.move("n1")
        cluster.run("n1", f"sed -i 's/- {SHOP}/&\\n    - {BLOG}/' etc/kubevip/config.yaml; kubevip reload")
        serial = cluster.wait_for_site(BLOG)
        wait_until(lambda: cluster.list_problems("n1"), {("acme-differs", "n2")})
        wait_until(lambda: cluster.list_problems("n2"), {("acme-differs", "n1")})

        cluster.run("n1", "kubevip apply")
        cluster.move("n2")
        assert cluster.wait_for_site(BLOG) == serial
        for node in ("n1", "n2"):
            wait_until(lambda: cluster.list_problems(node) == set())  # noqa: B023

        file = cluster.machines.directory / "n1/etc/kubevip/config.yaml"
        file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | {"agents": {}, "loadBalancers": []}))
        cluster.run("n1", "kubevip reload")
        wait_until(lambda: cluster.list_problems("n2"), {("acme-differs", "n1"), ("member-differs", "n1")})
        assert cluster.pebble.count_orders() == 2

    run_with_cluster(body)


def test_failovers_among_100_names_cost_one_order_each():
    names = [f"site{number:03}.example.org" for number in range(100)]

    def body(cluster):
        cluster.form("", "n2", "n3")
        cluster.apply("n1", names)
        for count in (30, 60):
            wait_until(lambda: cluster.pebble.count_issued() >= count, seconds=400)  # noqa: B023
            holder = cluster.find_holder()
            cluster.machines.power_off(holder)
            cluster.wait_for_site(names[0])
            cluster.boot(holder)
        for name in names:
            cluster.wait_for_site(name, seconds=400)
        assert cluster.pebble.count_orders() <= 102
        cluster.join("n4", "n1")
        cluster.wait_for_copies("n1", "n2", "n3", "n4")

    run_with_cluster(body)


@pytest.mark.timed
def test_thousand_certificates_do_not_move_the_address():
    names = tuple(f"site{number:03}.example.org" for number in range(1000))

    async def store_certificates(cluster):
        """Give n2 certificates that are not from Pebble, which would take an hour."""
        home = cluster.machines.directory / "n2"
        authority, now, url = Authority(home), time.time(), cluster.pebble.url  # noqa: TID251
        chain = authority.file.read_text() * 5  # as long as a real one
        store = Store(home / "state", AcmeConfig(names=names, accept_terms=True, directory=url), lambda: now)
        for name in names:
            pem = authority.issue(name).read_text() + chain
            await store.merge([Record(url, name, pem, *read_certificates(pem)[0][:2])])
        await store._save()

    def body(cluster):
        cluster.form("", "n2", "n3")
        cluster.wait_until_healthy("n1", "n2", "n3")
        anyio.run(store_certificates, cluster)
        cluster.apply("n1", list(names))
        home = cluster.machines.directory / "n1"
        config = yaml.safe_load((home / "next.yaml").read_text())
        more = [{"name": f"more{it}", "address": f"10.77.1.{it}", "group": "web"} for it in range(1, 11)]
        config["virtualIPs"] += more
        config["loadBalancers"][1]["bindTo"] += [it["name"] for it in more]
        (home / "next.yaml").write_text(yaml.safe_dump(config))
        cluster.run("n1", "kubevip apply next.yaml")
        # Each member tests each record with a handshake. On two idle CPUs that takes half of this time.
        cluster.wait_for_copies("n1", "n2", "n3", seconds=40)
        cluster.run("n3", f"kubevip acme renew {' '.join(names[::200])}")
        for name in names[::200]:
            cluster.wait_for_site(name)
        cluster.wait_until_healthy("n1", "n2", "n3")
        log = (cluster.machines.directory / "n1/log").read_text()
        assert (log.count("vip announced vip=web "), log.count("worker ended"), cluster.find_holder()) == (1, 0, "n1")
        cluster.machines.power_off("n1")
        cluster.wait_for_site(names[200])
        assert "worker ended" not in (cluster.machines.directory / cluster.find_holder() / "log").read_text()
        assert cluster.pebble.count_orders() == 5

    run_with_cluster(body)


@pytest.mark.timed
def test_ten_thousand_files_are_served_on_eight_addresses():
    names = [f"site{number:05}.example.org" for number in range(10_000)]
    addresses = [VIP, *(f"10.77.0.{it}" for it in range(101, 108))]

    def body(cluster):
        machines = cluster.machines
        home = machines.directory / "n1"
        authority = Authority(machines.directory / "admin/sites")
        chain = authority.file.read_text() * 5  # as long as a real one
        directory = machines.directory / "admin/served"
        directory.mkdir()

        def install(name):
            issued = authority.issue(name)
            issued.write_text(issued.read_text() + chain)
            issued.rename(directory / issued.name)

        def fetch(name, address=VIP):
            with machines.network.hosts["admin"].entered():
                plain = socket.create_connection((address, 443), 5)
            with plain, client.wrap_socket(plain, server_hostname=name) as connection:
                return connection.getpeercert()["serialNumber"]

        client = authority.client()
        for name in names:
            install(name)
        cluster.form("", "n2", "n3")
        cluster.wait_until_healthy("n1", "n2", "n3")
        config = yaml.safe_load((home / "etc/kubevip/config.yaml").read_text())
        config["virtualIPs"] += [{"name": f"a{it[-3:]}", "address": it, "group": "web"} for it in addresses[1:]]
        sites = yaml.safe_load(BALANCERS)[1] | {"bindTo": [it["name"] for it in config["virtualIPs"]]}
        sites["http"]["tls"] = {"certificateDirectory": str(directory)}
        for node in ("n1", "n2", "n3"):  # `apply` does not copy that much
            file = machines.directory / node / "etc/kubevip/config.yaml"
            file.write_text(yaml.safe_dump(config | {"loadBalancers": [sites]}))
            cluster.run(node, "kubevip reload")
        serial = wait_until(lambda: fetch(names[-1], VIP), seconds=180, ignoring=OSError)

        with cluster.under_a_client(names[-1], fetch, allows_outage=False):
            install(names[-1])
            for name, address in zip(names, cycle(addresses)):
                fetch(name, address)
            wait_until(lambda: all(fetch(names[-1], it) != serial for it in addresses))
        cluster.wait_until_healthy("n1", "n2", "n3")
        logs = "".join(it.read_text() for it in machines.directory.glob("n?/log"))
        assert (logs.count("vip announced vip=web "), logs.count("worker ended")) == (1, 0)

        with cluster.under_a_client(names[-1], fetch):
            first = cluster.find_holder()
            machines.power_off(first)
            for address in addresses:
                wait_until(lambda: fetch(names[-1], address), ignoring=OSError)  # noqa: B023
            second = cluster.find_holder()
            cluster.boot(first)
            for node in (first, second, first):  # while the restarted node's workers get the files
                cluster.move(node)
            wait_until(lambda: fetch(names[-1]), ignoring=OSError)
        assert "worker ended" not in "".join(it.read_text() for it in machines.directory.glob("n?/log"))

    run_with_cluster(body)


NAMED = """
options { directory "HOME"; listen-on { any; }; recursion no; pid-file none; session-keyfile none; };
controls { };
key acme { algorithm hmac-sha256; secret "c2VjcmV0IG9mIHRoZSB6b25l"; };
zone example.org { type primary; file "zone"; allow-update { key acme; }; };
"""
ZONE = f"$TTL 60\n@ SOA ns admin 1 60 60 60 60\n@ NS ns\nns A {CA}\n"


def test_script_of_the_guide_updates_a_name_server():
    page, heading = "docs/how-to/serve/certificates.md", "Use DNS-01 for wildcards and internal sites"
    named = find_program("named")

    def body(cluster):
        machines = cluster.machines
        home, etc = machines.directory / "admin", machines.directory / "n1/etc"
        (home / "named.conf").write_text(NAMED.replace("HOME", str(home)))
        (home / "zone").write_text(ZONE)
        with machines.network.hosts["admin"].entered():
            subprocess.Popen([named, "-g", "-n", "1", "-c", home / "named.conf"])  # it ends with the sandbox
        (etc / "resolv.conf").unlink(missing_ok=True)  # a link to the real file
        (etc / "resolv.conf").write_text(f"nameserver {CA}\n")
        (etc / "acme-dns.key").write_text(NAMED.splitlines()[3])
        subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/usr/local/sbin"], check=True)
        (home / "script").write_text(read_block(page, heading, "sh"))
        subprocess.run(["install", home / "script", "/usr/local/sbin/acme-dns"], check=True)

        cluster.form("")
        cluster.apply("n1", **yaml.safe_load(read_block(page, heading, "yaml"))["agents"]["acme"])
        cluster.wait_for_site(SHOP)
        assert machines.check("n1", "dig +short TXT _acme-challenge.example.org") == ""

    run_with_cluster(body, dns_port=53)
