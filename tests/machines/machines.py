"""The nodes of tools/machines, as a user of bare-metal.md sees them. n1 is a guest; n2 and n3 are namespaces."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

from tests.support import lab_hosts
from tests.support.checkout import ROOT

TOOL = ROOT / "tools" / "machines" / "machines"
KUBEVIP = f"{sys.executable} -P -m kubevip_keeper"
VIP, OWN, CLIENT = "192.168.0.75", "192.168.0.70", "192.168.0.50"
MEMBERS = ("n2", "n3")

#: The timing `steady`, as numbers, because 0.5.0 does not know its name.
TIMING = "{heartbeat: 200ms, promise: 2900ms}"
eventually = partial(lab_hosts.eventually, seconds=300.0)

#: The programs of nodes that stay up.
_kept = []


class CommandError(OSError):
    """A command failed; for `eventually` that means not yet."""


def documented(heading: str, language: str = "console", page: str = "bare-metal") -> list[str]:
    """Return the blocks of a section of the manual; those of a console as scripts, without prompts and output."""
    text = (ROOT / f"docs/how-to/install/{page}.md").read_text()
    level = "###" if f"\n### {heading}\n" in text else "##"
    section = re.split(rf"\n(?:##|{level}) ", text.partition(f"\n{level} {heading}\n")[2])[0]
    blocks = re.findall(rf"^```{language}\n(.*?)^```$", section, re.MULTILINE | re.DOTALL)
    assert blocks, heading
    if language != "console":
        return blocks
    return ["\n".join(re.findall(r"^(?:admin)?[$#>] (.*)", block, re.MULTILINE)) for block in blocks]


#: The manual's configuration with a list of members.
(LISTED,) = documented("1. Write the configuration", "yaml", "list-of-members")


class Machines:
    """`folder` is that of the administrator's own machine. The client serves it by HTTP, at port 8000."""

    def __init__(self, name: str, folder: Path, stack: ExitStack) -> None:
        self.environment, self.folder, self._stack = os.environ | {"MACHINES": name}, folder, stack
        self.config = ""

    def tool(self, *arguments, given: str = "") -> str:
        command = [TOOL, *map(str, arguments)]
        done = subprocess.run(command, env=self.environment, input=given, capture_output=True, text=True, check=False)
        if done.returncode:
            raise CommandError(f"{arguments}: status {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout

    def sh(self, node: str, script: str, given: str = "") -> str:
        return self.tool("exec", node, f"set -e -o pipefail\n{script}", given=given)

    def start(self, node: str, command: str, log: str) -> subprocess.Popen:
        """Start a program in a namespace; it runs until the nodes are removed."""
        with (self.folder / log).open("w") as output:
            arguments = [TOOL, "exec", node, f"cd {self.folder}; exec {command}"]
            process = subprocess.Popen(arguments, env=self.environment, stdout=output, stderr=output)
        self._stack.callback(process.wait)
        return process

    def configure(self, text: str) -> None:
        """Give all members a file. Those in namespaces share this machine's /etc, so their keys are elsewhere."""
        self.config = text
        text = text.replace("  raft:\n", f"  raft:\n    timing: {TIMING}\n")
        self.sh("n1", "mkdir -p /etc/kubevip; cat >/root/next; mv /root/next /etc/kubevip/config.yaml", text)
        for node in MEMBERS:
            own = text.replace("  raft:\n", f"  raft:\n    pki: {self.folder}/keys/{node}\n")
            (self.folder / "next").write_text(own)
            (self.folder / "next").rename(self.folder / f"{node}.yaml")

    def status(self, node: str):
        command = "kubevip status" if node == "n1" else f"{KUBEVIP} status --state-dir {self.folder}/{node}"
        return json.loads(self.sh(node, f"{command} --json"))

    def holders(self) -> list[str]:
        return [node for node in ("n1", *MEMBERS) if f" {VIP}/" in self.sh(node, "ip -o address")]

    def move_to(self, node: str) -> None:
        def has_moved() -> bool:
            if self.holders() != [node]:
                self.sh("n2", f"{KUBEVIP} move web {node} --state-dir {self.folder}/n2")
            return self.holders() == [node]

        eventually(has_moved, f"the address on {node}")

    def ask(self, port: int = 6443) -> str:
        """Return the name of the backend that answers the client at the virtual IP."""
        return self.sh("client", f"curl --silent --fail --max-time 5 http://{VIP}:{port}/").strip()

    def wait_until_served(self, *ports: int) -> None:
        for port in ports or (6443,):
            eventually(partial(self.ask, port), f"an answer at port {port}")

    def doctor(self) -> str:
        """Return what doctor says on n1, with its broken lines joined."""
        return self.sh("n1", "kubevip doctor || [ $? = 1 ]").replace("\n" + " " * 10, " ")

    def open_firewall(self) -> list[str]:
        """Run the commands that `kubevip plan` prints on n1, and return them."""
        printed = re.search(r"^to open it .*(\n {12}.*)*", self.sh("n1", "kubevip plan"), re.MULTILINE)
        commands = [line[12:] for line in printed[0].splitlines()] if printed else []
        self.sh("n1", "\n".join(commands))
        return commands


@contextmanager
def fresh(kind, folder):
    """Yield machines of a class with no node up, and take their nodes down afterwards."""
    with ExitStack() as started:
        made = kind("test", folder, started)
        made.tool("down")
        try:
            yield made
        finally:
            if os.environ.get("KEEP_MACHINES"):
                _kept.append(started.pop_all())
            else:
                made.tool("down")
