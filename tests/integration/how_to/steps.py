"""The order in which a reader follows the guides on one cluster.

A step is the heading of a section to run, or a function of the `Site`. The functions do what a guide says in prose,
such as cutting the power, and check what it promises in prose.
"""

from collections import Counter

from tests.integration.how_to.guide import read_block
from tests.integration.how_to.site import LEASED_ADDRESS, Site
from tests.support.waiting import wait_until

VIP = "10.77.0.75"
TUTORIAL = "docs/tutorial/first-cluster.md"
HTTP = "docs/how-to/serve/http.md"
HTTP2 = "docs/how-to/serve/http2.md"
CERTIFICATES = "docs/how-to/serve/certificates.md"
TWO_SERVERS = "docs/how-to/serve/two-servers.md"
DNS_VIP = "10.77.0.53"

_SHOP = f"curl -sS -m 5 --resolve shop.example.org:443:{VIP} https://shop.example.org"
_MAIL = f"echo 'a LOGOUT' | timeout 10 openssl s_client -quiet -connect {VIP}:993 2>/dev/null"


def take(site, page, steps):
    for step in steps:
        if isinstance(step, str):
            site.follow(page, step)
        else:
            step(site)


def client_gets(command, expected=""):
    return lambda site: site.run("admin", command, expected)


def apply_file_of_readme(site):
    site.edit(read_block("README.md", "Add a load balancer", "yaml"))
    site.run("n1", "kubevip edit")
    site.run("admin", f"curl -sS http://{VIP}:8000/", "Welcome to the shop")


def switch_n1_on(site):
    site.machines.power_on("n1")
    site.add_default_route("n1")
    site.run("n1", "systemctl start kubevip")


def count_greetings(site):
    return Counter(site.run("admin", _MAIL).strip() for _ in range(6))


def check_weights(site):
    wait_until(lambda: count_greetings(site), {"* OK 10.77.0.81": 4, "* OK 10.77.0.82": 2})


def check_broken_mail_server(site):
    site.broken_mail_servers.add("10.77.0.81")
    site.run("n1", "kubevip status", "mail ...10.77.0.81:993...")
    wait_until(lambda: count_greetings(site), {"* OK 10.77.0.82": 6})
    site.broken_mail_servers.clear()


def check_webhook(site):
    wait_until(lambda: "POST /hooks/" in (site.home / "chat.log").read_text())


def check_status_page(site):
    token = site.run("n1", "cat /etc/kubevip/web-token").strip()
    site.run("admin", f"curl -sS -H 'Authorization: Bearer {token}' http://{VIP}:2113/", "...All is well...")


def interrupt_link_of_holder(site):
    site.run("n1", "kubevip drain; kubevip drain --undo")  # as in the guide, n1 then holds only one group
    check_health(site)
    site.run("n1", "kubevip move web n1")
    site.machines.network.cut("n1")
    site.run("admin", f"ping -c 1 -W 2 {VIP}")
    site.run("n1", "kubevip history web", "...has no carrier...")
    site.machines.network.restore("n1")


def check_health(site):
    site.run("n1", "kubevip status --check")


def lose_quorum(site):
    site.machines.power_off("n2")
    site.machines.power_off("n3")
    site.run("n1", "systemctl start postgresql")  # the primary is lost too


def check_all_services(site):
    site.run("admin", f"{_SHOP}/", "Welcome to the shop")
    site.run("admin", _MAIL, "* OK ...")
    site.run("admin", f"curl -sS -m 5 http://{VIP}:8000/", "Welcome to the shop")
    site.run("admin", f"curl -sS -m 5 http://{VIP}:9000/", "HTTP/2.0")
    site.run("admin", f"dig +short @{VIP} example.org", "192.0.2.99")
    site.run("admin", f"mariadb -h {VIP} -u kubevip -Ne 'SELECT 42'", "42")
    site.run("admin", "curl -sS -m 5 http://10.77.0.76:8080/", "n...")
    for address in ("10.77.0.68", "10.77.0.69", "10.77.0.78", LEASED_ADDRESS, "192.0.2.10"):
        site.run("admin", f"ping -c 1 -W 2 {address}")


def check_apply_token_and_failover(site):
    check_health(site)
    site.edit("virtualIPs: [{name: last, address: 10.77.0.67}]")
    site.run("n1", "kubevip apply cluster.yaml")
    site.run("n2", "kubevip token", "kv1....")
    site.run("n1", "kubevip move web n1")
    site.machines.power_off("n1")
    site.run("admin", "ping -c 1 -W 2 10.77.0.67")
    site.run("admin", f"{_SHOP}/", "Welcome to the shop")


STEPS = {
    TUTORIAL: [
        Site.start_web_servers,
        "1. Start the cluster on the first machine",
        "2. Run the printed command on the other machines",
        apply_file_of_readme,
        "3. Reach the virtual IP",
        lambda site: site.machines.power_off("n1"),
        "4. Cut the power of the holder",
        switch_n1_on,
        "5. Bring the machine back",
        "6. Change the configuration",
    ],
    "docs/how-to/serve/load-balancing.md": [
        Site.start_mail_servers,
        "Load balance TCP connections",
        "Drain a backend for maintenance",
        check_weights,
        "Check the health of backends",
        check_broken_mail_server,
        "Route by TLS server name (SNI)",
        Site.start_dns_servers,
        "Load balance UDP and TCP in the kernel",
    ],
    HTTP: [
        Site.start_ca,
        "Serve HTTPS sites",
        "Use certificates of your own",
        "Route by path",
        client_gets(f"{_SHOP}/api/users", "API /users"),
        client_gets(f"{_SHOP}/admin -I", "HTTP/1.1 403 ..."),
    ],
    CERTIFICATES: ["Fix a failed order"],
    HTTP2: [
        "Load balance gRPC",
        client_gets(f"curl -sS --http2-prior-knowledge http://{VIP}:9000/", "HTTP/2.0"),
    ],
    "docs/how-to/serve/databases.md": [
        Site.start_mariadb,
        Site.start_postgresql,
        "Follow a database's primary",
        "Promote a replica",
        client_gets("psql -h 10.77.0.77 'user=kubevip password=change-me dbname=postgres' -c 'create temp table t()'"),
        "Send all clients to one database server",
    ],
    "docs/how-to/serve/checks-and-hooks.md": [
        Site.start_nginx_on_nodes,
        "Fail over when a service fails",
        "Run a script on failover",
        client_gets(f"dig +short -p 5353 @{VIP} n2", "127.0.0.1"),
        "Call a webhook on failover",
        check_webhook,
        "Start a service or mount a disk with the virtual IP",
    ],
    "docs/how-to/serve/dhcp.md": [Site.start_dhcp_server, "Add an address", client_gets(f"ping -c 1 {LEASED_ADDRESS}")],
    "docs/how-to/serve/bgp.md": [Site.start_router, "Advertise a virtual IP", "Announce through a routing daemon"],
    "docs/how-to/operate/apply.md": [
        "Apply a change",
        "Apply a file",
        "Take a node out of service",
        "Move a virtual IP to another node",
        lambda site: site.run("n1", "kubevip status", "dns ... nft ... 2/2"),
    ],
    "docs/how-to/operate/monitoring.md": [
        "Exit status for scripts",
        "Metrics",
        client_gets("curl -sS http://10.77.0.71:2112/metrics", 'kubevip_vip_held{..."web"...} 1...'),
        "Status page",
        check_status_page,
    ],
    "docs/how-to/operate/history.md": [interrupt_link_of_holder, "Read the history", check_health],
    "docs/how-to/install/upgrade.md": [
        lambda site: site.run("n1", "kubevip reload --upgrade"),  # as the package does; tests/machines installs it
        "2. Verify the node",
    ],
    "docs/how-to/operate/members.md": [
        lambda site: site.prepare("n4"),
        "Add a machine",
        check_health,
        lambda site: site.run("n1", "kubevip move web n4"),
        check_all_services,
        "Remove a machine",
        lambda site: site.reinstall("n3"),
        "Replace or reinstall a machine",
        "Replace the cluster's key",
        lose_quorum,
        "1. Confirm that the quorum is lost",
        "3. Shrink the cluster to the remaining members",
        "4. Start kubevip",
        lambda site: site.reinstall("n2"),
        lambda site: site.reinstall("n3"),
        "5. Add new machines",
        check_apply_token_and_failover,
        check_all_services,
    ],
}


def start_dns_servers_of_pair(reader):
    reader.machines.environment["DNSMASQ_OPTIONS"] = f"--host-record=ns.example.org,{DNS_VIP}"
    for name in ("n1", "n2"):
        reader.run(name, "systemctl start dnsmasq")
    (reader.machines.directory / "n1/dns.yaml").write_text(
        read_block(TWO_SERVERS, "2. Write the configuration", "yaml")
    )


def dns_is_served_by(name):
    def check(reader):
        wait_until(lambda: reader.machines.list_holders(DNS_VIP), [name])
        reader.run("admin", f"dig +short @{DNS_VIP} ns.example.org", DNS_VIP)

    return check


#: This guide makes a cluster of its own.
PAIR_STEPS = [
    start_dns_servers_of_pair,
    "3. Start the pair",
    dns_is_served_by("n1"),
    "4. Test a failover",
    dns_is_served_by("n2"),
    "5. Let the address return",
    dns_is_served_by("n1"),
    "Maintain a machine",
    dns_is_served_by("n1"),
    "Speed up handovers",
    lambda reader: reader.machines.power_off("n1"),
    dns_is_served_by("n2"),
]

#: This section replaces the load balancer `sites`, so test_http2_guide.py runs it on a cluster of its own.
ENVOY_IN_FRONT = "Put Envoy in front of your sites"

#: The sections that have a fragment but are not among the steps, with the reason.
NOT_RUN = {
    (HTTP, "Get certificates with certbot"): "certbot needs a CA on the internet",
    (CERTIFICATES, "Use DNS-01 for wildcards and internal sites"): "test_acme.py runs it, with a name server",
    ("docs/how-to/extend/plugins.md", "5. Install and configure the plugin"): "the reader writes this plugin",
    ("docs/how-to/extend/plugins.md", "4. Test and configure the proxy"): "the reader writes this plugin",
}
