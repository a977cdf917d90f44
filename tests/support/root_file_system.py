"""Runs three nodes from a package that is installed in a root file system, and makes the virtual IP fail over.

`fail_over` runs this file as a program in new namespaces, which end with it.
"""

import json
import os
import shutil
import ssl
import subprocess
import sys
import threading  # noqa: TID251 -- this program has no event loop
import time
import urllib.request
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from tests.support.certificates import make_certificate
from tests.support.checkout import ROOT

NODES = {"n1": "198.51.100.11", "n2": "198.51.100.12", "n3": "198.51.100.13"}
CLIENT, VIP = "198.51.100.1", "198.51.100.9"
PATIENCE = 400  # seconds
CONFIG = f"""\
apiVersion: kubevip/v1
elections:
  raft:
    timing: TIMING
    pki: /tmp/keys/NODE
    members: {json.dumps([{"name": name, "address": address} for name, address in NODES.items()])}
virtualIPs:
- {{name: web, address: {VIP}}}
loadBalancers:
- name: web
  type: http
  port: 443
  bindTo: [web]
  backends: [{{address: {CLIENT}, port: 8080}}]
  http: {{tls: {{certificates: [{{certFile: /tmp/site.crt, keyFile: /tmp/site.key}}]}}}}
"""
#: For a root that has a shell.
CHECK = (
    "groups: {web: {healthCheck: {type: exec, command: [/bin/sh, -c, 'env >/tmp/next$$; mv /tmp/next$$ /tmp/env']}}}\n"
)

#: Rules for binfmt_misc. They select a little-endian ELF file by its word size and its machine number.
_ELF = r":{0}:M::\x7fELF\x{1}\x01" + r"\x00" * 12 + r"\x{2}\x00:" + r"\xff" * 6 + r"\x00" * 12 + r"\xff\xff:{3}:F"
EMULATORS = {"arm64": ("02", "b7", "qemu-aarch64-static"), "armhf": ("01", "28", "qemu-arm-static")}


def fail_over(root: Path, program: str, emulated: str = "") -> dict:
    """Return the status of the new holder, after an HTTPS client got an answer before and after the failover."""
    apart = ("--user", "--map-root-user", "--net", "--mount", "--pid", "--mount-proc", "--fork", "--kill-child")
    command = ["unshare", *apart, sys.executable, "-m", __name__, root, program, emulated]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=3 * PATIENCE, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def sh(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], stdout=subprocess.PIPE, text=True, check=True).stdout


class Backend(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()


def make_network() -> None:
    sh(f"mount -t tmpfs none /run; ip link add br0 up type bridge; ip address add {CLIENT}/24 dev br0")
    for node, address in NODES.items():
        sh(f"""
            ip netns add {node}
            ip link add {node} up master br0 type veth peer name eth0 netns {node}
            ip -n {node} address add {address}/24 dev eth0
            ip -n {node} link set eth0 up
            ip -n {node} link set lo up
        """)
    threading.Thread(target=ThreadingHTTPServer((CLIENT, 8080), Backend).serve_forever, daemon=True).start()


def register_emulator(architecture: str) -> None:
    """Since Linux 6.7 a user namespace has a binfmt_misc of its own. Older kernels refuse this mount."""
    *elf, emulator = EMULATORS[architecture]
    sh("mkdir /run/binfmt; mount -t binfmt_misc none /run/binfmt")
    Path("/run/binfmt/register").write_text(_ELF.format(architecture, *elf, shutil.which(emulator)))


def wait_for_holder(candidates: set[str]) -> str:
    context = ssl.create_default_context(cafile="tmp/site.crt")
    client = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    until = time.monotonic() + PATIENCE
    while time.monotonic() < until:
        holders = [it for it in candidates if f" {VIP}/" in sh(f"ip -n {it} -o address")]
        with suppress(OSError):
            if len(holders) == 1:
                client.open(f"https://{VIP}/", timeout=10).close()
                return holders[0]
        time.sleep(0.5)  # noqa: TID251 -- as above
    sys.exit(f"none of {candidates} serves")


def main(root: str, program: str, emulated: str) -> None:
    os.chdir(root)
    make_network()
    if emulated:
        register_emulator(emulated)
    sh("mkdir -p proc dev tmp; mount -t proc none proc; mount --rbind /dev dev")
    make_certificate("site", VIP, is_ca=True).write(Path("tmp/site.crt"), Path("tmp/site.key"))
    kubevip = f"env -i {shutil.which('chroot')} . {program}"
    sh(f"{kubevip} raft keys init --members {','.join(NODES)} --out /tmp/keys")
    config = CONFIG.replace("TIMING", "{heartbeat: 1s, promise: 8s}" if emulated else "relaxed")
    config += CHECK if Path("bin/sh").exists() else ""
    daemons = []
    for node in NODES:
        Path(f"tmp/{node}.yaml").write_text(config.replace("NODE", node))
        options = f"--config /tmp/{node}.yaml --node {node} --state-dir /tmp/{node}"
        command = f"nsenter --net=/run/netns/{node} {kubevip} run {options}"
        daemons.append(subprocess.Popen(command.split(), stdout=sys.stderr))
    first = wait_for_holder(set(NODES))
    sh(f"ip link set {first} down")
    second = wait_for_holder(set(NODES) - {first})
    print(sh(f"{kubevip} status --json --state-dir /tmp/{second}"))


if __name__ == "__main__":
    main(*sys.argv[1:])
