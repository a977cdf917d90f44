"""Let's Encrypt's test CA Pebble, with its DNS server. It rejects nonces, and waits before it validates."""

import json
import os
import shutil
import subprocess
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path

import pytest
from tests.support.waiting import wait_until

#: `.ci/run` builds Pebble into this directory.
PROGRAMS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "kubevip/bin")
HMAC_KEY = "c2VjcmV0IG9mIGEgY3VzdG9tZXIgb2YgdGhlIENBIDAxMjM0NTY"
DAY = 86400


def find_pebble():
    """Return the directory of Pebble's programs; skip the test without them."""
    program = shutil.which("pebble") or shutil.which("pebble", path=PROGRAMS) or pytest.skip("pebble is not installed")
    return Path(program).parent


class Pebble:
    """A running CA at `address`. Its HTTPS certificate is from `authority`, and clients trust its own by `root`."""

    def __init__(self, directory, address, authority, entered):
        self.url = f"https://{address}:14000/dir"
        self.ca_file = authority.file
        self.root = directory / "pebble-root.pem"
        self.log = directory / "pebble.log"
        self._address = address
        self._entered = entered

    @property
    def dns_command(self):
        """A command for the agent's key `dns`."""
        script = (
            'case $KUBEVIP_ACTION in add) verb=set ;; remove) verb=clear ;; esac; curl -sSf --noproxy "*" '
            '-d "{\\"host\\": \\"$KUBEVIP_RECORD.\\", \\"value\\": \\"$KUBEVIP_VALUE\\"}" '
            f"http://{self._address}:8055/$verb-txt"
        )
        return ["sh", "-c", script]

    def count_orders(self):
        return self.log.read_text().count("Added order ")

    def count_issued(self):
        return self.log.read_text().count("Issued certificate ")

    def count_accounts(self):
        return self.log.read_text().count(" accounts in memory")

    def point(self, name, address):
        """Give a name an address other than the default; with None, the default again."""
        verb = "add-a" if address else "clear-a"
        self._request(f"http://{self._address}:8055/{verb}", {"host": f"{name}.", "addresses": [address]})

    def set_window(self, pem, start, end):
        """Set the window in which the CA wants a certificate renewed."""
        answer = json.dumps({"suggestedWindow": {"start": start, "end": end}})
        self._request(f"https://{self._address}:15000/set-renewal-info/", {"Certificate": pem, "ARIResponse": answer})

    def fetch_root(self):
        self.root.write_bytes(self._request(f"https://{self._address}:15000/roots/0"))
        return True

    def _request(self, url, body=None):
        data = [] if body is None else ["-d", json.dumps(body)]
        with self._entered():
            return subprocess.check_output(["curl", "-sf", "--noproxy", "*", "--cacert", self.ca_file, *data, url])


@contextmanager
def open_pebble(directory, address, authority, *, sites_at, entered=nullcontext, lifetime=90 * DAY, **settings):
    """Start Pebble in the network of `entered`. All names lead to `sites_at`, unless `dns_port` is given."""
    resolver = f"-dnsserver={address}:{settings.pop('dns_port', 8053)}"
    certificate = str(authority.issue(address))
    profiles = {"default": {"validityPeriod": lifetime}, **settings.pop("profiles", {})}
    keys = {
        "listenAddress": f"{address}:14000",
        "managementListenAddress": f"{address}:15000",
        "certificate": certificate,
        "privateKey": certificate,
        "httpPort": 80,
        "keyAlgorithm": "ecdsa",
        "profiles": profiles,
        "externalAccountMACKeys": {"customer": HMAC_KEY},
    }
    (directory / "pebble.json").write_text(json.dumps({"pebble": keys | settings}))
    pebble = Pebble(directory, address, authority, entered)
    unused = [f"-{name}=" for name in ("http01", "https01", "tlsalpn01", "doh", "defaultIPv6")]
    dns = f"-dnsserver={address}:8053"
    commands = (
        [
            find_pebble() / "pebble-challtestsrv",
            *unused,
            dns,
            f"-management={address}:8055",
            f"-defaultIPv4={sites_at}",
        ],
        [find_pebble() / "pebble", "-config", directory / "pebble.json", resolver],
    )
    variables = {"PEBBLE_WFE_NONCEREJECT": "20", "PEBBLE_VA_SLEEPTIME": "2", "PEBBLE_AUTHZREUSE": "0"}
    with ExitStack() as stack, pebble.log.open("w") as log:
        for command in commands:
            with entered():
                process = stack.enter_context(subprocess.Popen(command, env=variables, stdout=log, stderr=log))
            stack.callback(process.kill)
        wait_until(pebble.fetch_root, ignoring=subprocess.CalledProcessError, explain=pebble.log.read_text)
        yield pebble
