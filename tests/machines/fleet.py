"""Three fresh machines that an administrator reaches by ssh. n1 is a guest; n2 and n3 are containers of its Debian.

MACHINES_FIRST=container makes n1 one, too: that is many times faster, and leaves out Debian's kernel.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from contextlib import contextmanager

from tests.machines.machines import CLIENT, TIMING, VIP, Machines, eventually
from tests.support.builds import copy_as_release
from tests.support.checkout import ROOT

NODES = {"n1": "192.168.0.70", "n2": "192.168.0.71", "n3": "192.168.0.72"}
#: The version to which tests upgrade.
LATER = "99.0.0"
FIRST_KIND = os.environ.get("MACHINES_FIRST", "guest")
BALANCER = f"""\
loadBalancers:
- {{name: echo, type: tcp, port: 80, bindTo: [web], backends: [{{address: {CLIENT}, port: 7}}]}}
"""

#: Sends on one connection and on ever new ones, until the file `stop` exists. Any loss ends it with an error.
CUSTOMER = f"""
import os, socket, time
def echo(connection):
    connection.sendall(b"x")
    assert connection.recv(1) == b"x"
kept, count = socket.create_connection(("{VIP}", 80), 60), 0
while not os.path.exists("stop"):
    echo(kept)
    with socket.create_connection(("{VIP}", 80), 60) as new:
        echo(new)
    count += 1
    print(count, flush=True)
    time.sleep(0.1)
"""


def with_steady_timing(text: str) -> str:
    return text.replace("  raft:\n", f"  raft:\n    timing: {TIMING}\n")


class Fleet(Machines):
    def boot(self) -> None:
        for node in NODES:
            self.power_on(node)
        self.start("client", "socat TCP-LISTEN:7,fork,reuseaddr PIPE", "echo.log")
        self._set_up_ssh()
        for name in (".venv", "ansible"):
            (self.folder / name).symlink_to(ROOT / name)
        (self.folder / "dist").mkdir()

    def power_on(self, node: str) -> None:
        self.tool(FIRST_KIND if node == "n1" else "container", node)

    def reinstall(self, node: str) -> None:
        self.tool("erase", node)
        self.power_on(node)
        self._authorize_key(node)

    def _authorize_key(self, node: str) -> None:
        self.sh(node, "mkdir -p /root/.ssh; cat >/root/.ssh/authorized_keys", (self.folder / "id.pub").read_text())

    def _set_up_ssh(self) -> None:
        """Give the administrator a key, and an ssh and an scp that know the nodes by name."""
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.folder / "id"], check=True)
        for node in NODES:
            self._authorize_key(node)
        (self.folder / "ssh_config").write_text(
            f"IdentityFile {self.folder}/id\nUserKnownHostsFile {self.folder}/known\nStrictHostKeyChecking accept-new\n"
            + "".join(f"Host {name}\n  HostName {address}\n" for name, address in NODES.items())
        )
        (self.folder / "bin").mkdir()
        for name in ("ssh", "scp", "sftp"):
            (self.folder / "bin" / name).write_text(
                f'#!/bin/sh\nexec {shutil.which(name)} -F {self.folder}/ssh_config "$@"\n'
            )
            (self.folder / "bin" / name).chmod(0o755)

    def at_desk(self, script: str) -> str:
        """Run commands on the administrator's machine. `make` has run for all tests, so it does nothing here."""
        variables = f"PATH={self.folder}/bin:$PATH LC_ALL=C.UTF-8 ANSIBLE_TIMEOUT=120 ANSIBLE_PIPELINING=1"
        home = shlex.quote(f"{self.folder}/.ansible")
        return self.sh("client", f"cd {self.folder}; export {variables} ANSIBLE_HOME={home}; make() {{ :; }}\n{script}")

    def offer(self, package) -> None:
        for older in self.folder.glob("dist/*"):
            older.unlink()
        shutil.copy(package, self.folder / "dist")

    def status(self, node: str):
        return json.loads(self.sh(node, "kubevip status --json"))

    def move_to(self, node: str) -> None:
        def has_moved() -> bool:
            if self.holders() != [node]:
                self.sh("n2", f"kubevip move web {node}")
            return self.holders() == [node]

        eventually(has_moved, f"the address on {node}")

    def wait_for_one_holder(self) -> None:
        eventually(lambda: self.sh("client", f"ping -c1 -W5 {VIP}") and len(self.holders()) == 1, "one holder")

    def wait_for_three_members(self) -> None:
        for node in NODES:
            eventually(lambda: self.status(node)["elections"][0]["quorum"] == "3/3", f"all members on {node}")  # noqa: B023
        self.wait_for_one_holder()

    def wait_for_the_balancer(self) -> None:
        eventually(lambda: self.sh("client", f"echo x | socat -t 5 - TCP:{VIP}:80,connect-timeout=5"), "the balancer")

    @contextmanager
    def under_a_client(self):
        """Fail if a client loses a connection, or is refused one, during the block."""
        (self.folder / "customer.py").write_text(CUSTOMER)
        (self.folder / "stop").unlink(missing_ok=True)
        log = self.folder / "customer.log"
        self.wait_for_the_balancer()
        customer = self.start("client", f"{sys.executable} customer.py", log.name)
        eventually(log.read_text, "the client's first answer")
        try:
            yield
        finally:
            (self.folder / "stop").touch()
        assert customer.wait(120) == 0, log.read_text()[-1000:]
        print(f"the client made {log.read_text().split()[-1]} connections, and lost none")


def build_packages(folder, version: str, options: str = ""):
    """Return a directory with the packages of this checkout, under that version."""
    return build_copy(copy_as_release(folder, version), options)


def build_copy(folder, options: str):
    """Return a directory with the packages of the checkout in `folder`."""
    variables = os.environ | {"COMPRESSION": "1"}
    command = f"tools/wheels dist >/dev/null && .venv/bin/python tools/packages.py dist {options}"
    subprocess.run(command, shell=True, cwd=folder, env=variables, check=True)
    return folder / "dist"


def build_released_package(folder):
    """Return the Debian package of the last release, built by that release's own tools."""
    return only(build_copy(copy_last_release(folder), "--formats deb"), "*.deb")


def copy_last_release(directory):
    """Fill a directory with the source of the last release and this environment, and return it."""
    commit = re.search(r"^RELEASED := (\w+)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1]
    subprocess.run(f"git -C {ROOT} archive {commit} | tar -x", shell=True, cwd=directory, check=True)
    (directory / ".venv").symlink_to(ROOT / ".venv")
    return directory


def only(folder, pattern: str):
    (file,) = folder.glob(pattern)
    return file
