"""Envoy in front of the proxy `http`, as in the guide "Serve HTTP/2", on three machines."""

import hashlib
from base64 import b64encode
from contextlib import contextmanager

import pytest
import yaml
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from tests.integration.databases import find_server
from tests.integration.how_to.guide import read_block
from tests.integration.how_to.site import open_site
from tests.integration.how_to.steps import ENVOY_IN_FRONT, HTTP2, TUTORIAL, VIP
from tests.support.browser import PROGRAM, open_browser
from tests.support.waiting import wait_until

from kubevip_lab._network import sandbox

pytest.importorskip("envoy", reason="there is no Envoy for this machine")

pytestmark = [pytest.mark.netns, pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(600)]

NODES = ("n1", "n2", "n3")
SHOP = f"curl -sS -m 5 --resolve shop.example.org:443:{VIP} https://shop.example.org"

MORE_ROUTES = """
loadBalancers:
- name: sites
  http:
    redirectToHttps: true
    routes:
    - {host: shop.example.org, path: /headers, backends: ["10.77.0.83:9001"], sourceRanges: [10.77.0.50/32]}
    - {host: shop.example.org, path: /admin, backends: ["10.77.0.81:8080"], sourceRanges: [10.9.0.0/24, 127.0.0.0/8]}
"""
PAGES = """
loadBalancers:
- name: sites
  http:
    routes:
    - {host: shop.example.org, path: /page, backends: ["10.77.0.81:9002"]}
    - {host: blog.example.org, path: /page, backends: ["10.77.0.83:9002"]}
"""


@contextmanager
def open_cluster(nginx):
    """Yield three nodes, of which n1 holds the address."""
    with open_site([nginx]) as site:
        site.start_web_servers()
        site.follow(TUTORIAL, "1. Start the cluster on the first machine")
        site.follow(TUTORIAL, "2. Run the printed command on the other machines", "3. Reach the virtual IP")
        yield site


def apply(site, fragment):
    site.edit(fragment)
    site.run("n1", "kubevip apply cluster.yaml")


def test_reader_serves_two_sites_through_both_proxies():
    nginx = find_server("nginx")

    def body():
        with open_cluster(nginx) as site:
            site.follow(HTTP2, ENVOY_IN_FRONT)
            site.run("admin", f"{SHOP.replace('shop', 'blog')}/", "Welcome to the blog")

            apply(site, MORE_ROUTES)
            claims = "-H 'X-Forwarded-For: 10.9.0.1' -H 'Forwarded: for=10.9.0.1' -H 'X-Forwarded-Proto: http'"
            for headers in ("", claims):
                site.run("admin", f"{SHOP}/headers {headers}", "shop.example.org https 10.77.0.50, 127.0.0.1")
                site.run("admin", f"{SHOP}/admin -I {headers}", "HTTP/2 403")

            site.run("n1", "kubevip status --check")
            site.run("n1", "kubevip move web n1; ip route add unreachable 10.77.0.80/29")
            wait_until(lambda: site.machines.list_holders(VIP) in (["n2"], ["n3"]))
            site.run("admin", f"{SHOP}/", "Welcome to the shop")

    sandbox.call(body)


def hash_public_key(file):
    key = x509.load_pem_x509_certificate(file.read_bytes()).public_key()
    return b64encode(
        hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    ).decode()


def load_page(browser, name):
    """Return the title, the protocol, and whether the page was much shorter on the wire."""
    browser.go(f"https://{name}.example.org/page")
    return browser.run("""(it => [
        document.title, it.nextHopProtocol, it.encodedBodySize < it.decodedBodySize / 10,
    ])(performance.getEntriesByType("navigation")[0])""")


@pytest.mark.skipif(PROGRAM is None, reason="chromium is not installed")
def test_chromium_gets_compressed_http2_after_a_failover(tmp_path):
    nginx = find_server("nginx")
    expected = {
        "shop": ["shop.example.org at 10.77.0.81", "h2", True],
        "blog": ["blog.example.org at 10.77.0.83", "h2", True],
    }

    def body():
        with open_cluster(nginx) as site:
            fragment = yaml.safe_load(read_block(HTTP2, ENVOY_IN_FRONT, "yaml"))
            fragment["loadBalancers"][0]["envoy"]["tls"] = {"automaticCertificates": True}
            apply(site, yaml.safe_dump(fragment))
            apply(site, PAGES)
            site.run("n1", "kubevip status", "front ... envoy ... 1/1")
            assert site.machines.list_holders(VIP) == ["n1"]
            assert site.machines.run("admin", f"{SHOP}/").returncode == 35  # it connects, but the handshake fails

            files = [site.home / f"{name}.example.org.pem" for name in expected]
            for node in NODES:
                site.run(node, f"install -D -m 600 -t state/automatic-certificates {files[0]} {files[1]}")
            for name in expected:  # curl verifies the names, and Chromium only the keys
                site.run("admin", f"{SHOP.replace('shop', name)}/", f"Welcome to the {name}")

            options = ["--no-proxy-server", f"--host-resolver-rules=MAP *.example.org {VIP}"]
            options.append(f"--ignore-certificate-errors-spki-list={','.join(map(hash_public_key, files))}")
            with site.machines.network.hosts["admin"].entered(), open_browser(tmp_path, *options) as browser:
                assert {name: load_page(browser, name) for name in expected} == expected
                site.run("n1", "kubevip status", "raft n1 1 3/3")
                site.machines.power_off("n1")
                wait_until(lambda: site.machines.list_holders(VIP) in (["n2"], ["n3"]))
                assert {name: load_page(browser, name) for name in expected} == expected

    sandbox.call(body)
