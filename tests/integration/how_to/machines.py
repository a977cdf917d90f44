"""The machines of the how-to guides, in a sandbox: each has a network namespace, a host name and an /etc of its own.

The scripts in bin/ stand in for ssh, scp, sudo and systemctl. tests/machines tries the package under the real systemd.
"""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.waiting import wait_until

from kubevip_lab._network.network import SUBNET, open_network

#: The last number of each machine's address.
NUMBERS = {"n1": 70, "n2": 71, "n3": 72, "n4": 73, "admin": 50}


def into_lab(text):
    """Replace the manual's subnet with the lab's."""
    return text.replace("192.168.0.", "10.77.0.")


class Machines:
    def __init__(self, network, directory):
        self.network = network
        self.directory = directory
        self._namespace_parents = []
        programs = [Path(__file__).with_name("bin"), Path(sys.executable).parent, os.environ["PATH"]]
        self.environment = {**os.environ, "MACHINES": str(directory), "PATH": os.pathsep.join(map(str, programs))}
        (directory / "real-etc").mkdir()
        subprocess.run(["mount", "--rbind", "/etc", directory / "real-etc"], check=True)
        for name, number in NUMBERS.items():
            with network.add_host(name, SUBNET[number]).entered():
                # Linux's default. With the lab's range, an outgoing connection can occupy a port that a guide uses.
                Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("32768 60999")
            self._install(name)

    def _install(self, name):
        """Give the machine what the package leaves: an empty /etc/kubevip."""
        etc = self.directory / name / "etc"
        (etc / "kubevip").mkdir(parents=True)
        for entry in (self.directory / "real-etc").iterdir():
            if entry.name != "kubevip":
                (etc / entry.name).symlink_to(Path("/etc", entry.readlink()) if is_outside(entry) else entry)
        (self.directory / name / "net").symlink_to(f"/proc/{os.getpid()}/fd/{self.network.hosts[name].namespace}")

    def isolate_processes(self, name):
        """Give the machine a PID namespace, so that its check `process` does not find another machine's server."""
        parent = subprocess.Popen(["unshare", "--pid", "--fork", "sh", "-c", "sleep infinity & wait"])
        self._namespace_parents.append(parent)
        link = self.directory / name / "pid"
        link.symlink_to(f"/proc/{parent.pid}/ns/pid_for_children")
        wait_until(lambda: not link.samefile("/proc/self/ns/pid"), ignoring=FileNotFoundError)

    def run(self, name, command):
        """Run a shell command. The machine "admin" keeps the real /etc, so that it can reach the others by ssh."""
        options = {"env": self.environment, "text": True, "timeout": 180, "check": False}
        options |= {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        if name != "admin":
            return subprocess.run(["on", name, command], **options)
        with self.network.hosts[name].entered():
            return subprocess.run(["sh", "-ec", command], cwd=self.directory / name, **options)

    def check(self, name, command):
        result = self.run(name, command)
        assert result.returncode == 0, f"{name}: {command}\n{result.stdout}"
        return result.stdout

    def power_off(self, name):
        self.network.cut(name)
        namespace = os.fstat(self.network.hosts[name].namespace).st_ino
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if (process / "ns/net").stat().st_ino == namespace:
                    os.kill(int(process.name), signal.SIGKILL)

    def power_on(self, name):
        self.network.forget_addresses(name)
        self.network.flush_firewall(name)
        self.network.restore(name)

    def reinstall(self, name):
        """Start a machine that is off with an empty disk."""
        shutil.rmtree(self.directory / name)
        self._install(name)
        self.power_on(name)

    def list_holders(self, address):
        """Return the machines that are on, and have the address."""
        command = ["ip", "-brief", "address", "show", "to", into_lab(address)]
        holders = []
        for name, host in self.network.hosts.items():
            with host.entered():
                if " UP " in subprocess.check_output(command, text=True):
                    holders.append(name)
        return holders


def is_outside(entry):
    """Return whether an entry of /etc is a link to another directory, which would not resolve from elsewhere."""
    return entry.is_symlink() and str(entry.readlink()).startswith("..")


@contextmanager
def open_machines():
    """Call this in a sandbox, whose end also ends the processes."""
    with open_network() as network, TemporaryDirectory() as directory:
        subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], check=True)
        try:
            yield Machines(network, Path(directory))
        finally:
            for log in sorted(Path(directory).glob("n?/*log")):
                print(f"--- {log}\n{log.read_text()}", file=sys.stderr)
            subprocess.run(["umount", "--lazy", directory], check=True)
