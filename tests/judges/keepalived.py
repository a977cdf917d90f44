"""Lets keepalived judge the import: a pair of keepalived and a pair of kubevip meet the same faults.

After each step both pairs have to have the same holders and routes, and their scripts have to have been told the same.

A process is an exception. Both machines see it end or start, and chance decides whose check runs first. The other
machine may then hold the address for a moment, under keepalived as under kubevip. After such a step only the last state
that each `notify` script was told counts.
"""

from __future__ import annotations

import shutil
import subprocess
import time
from contextlib import ExitStack
from ipaddress import ip_address, ip_network
from pathlib import Path
from random import Random

from tests.judges.keepalived_files import CHECK, NOTIFY, Site, write, write_settings
from tests.support.networks.pair import Pair

from kubevip._plugins.machine import read_machine
from kubevip_import._command import convert
from kubevip_import._draft import RemarkKind
from kubevip_import._files import File
from kubevip_import._writing import write_draft
from kubevip_lab._network.network import open_network

#: Seeds that run side by side.
BATCH = 8
#: keepalived has done all that it will do: two failed checks, and three missed adverts.
SETTLE_SECONDS = 9
PATIENCE_SECONDS = 15
FAULTS = 6  # for each seed; a fault that comes a second time is mended
PROGRAMS = {"k": "keepalived", "v": "kubevip"}  # by the first letter of a host


def import_pair(texts):
    """Return the draft for the files of both machines."""
    return convert([File(name=f"{at}.conf", text=text, machine=f"v{at}") for at, text in enumerate(texts)])


class Judge:
    def __init__(self, seeds, folder: Path, network, stack: ExitStack) -> None:
        self._folder, self._stack, self._network = folder, stack, network
        self._pair, self.differences, self._failed = Pair(network, folder, stack), {}, {}
        self._sites = {"k": Site(0, (80, 81), folder), "v": Site(1, (90, 91), folder)}
        self._last_states = {}  # by program and seed: the state that each `notify` script was last told
        self._settings, self._is_starting = write_settings(seeds[0]), True
        self.seeds = [it for it in seeds if self._is_whole(it)]
        for name, text in (("check", CHECK), ("notify", NOTIFY)):
            (folder / name).write_text(text)
            (folder / name).chmod(0o755)
        for name in ("failing", "calls"):
            (folder / name).mkdir()
        for letter, site in self._sites.items():
            for machine, byte in enumerate(site.hosts):
                network.add_host(f"{letter}{machine}", ip_address(f"10.77.0.{byte}"))
                network.add_ipv6(f"{letter}{machine}")
        for kind, name in (it for seed in self.seeds for it in self._write(seed, "k", 0).faults):
            self._prepare(kind, name)

    def _write(self, seed, letter, machine):
        return write(seed, seed % BATCH, machine, self._sites[letter])

    def _text(self, seeds, letter, machine):
        return self._settings + "".join("\n".join(self._write(it, letter, machine).lines) + "\n" for it in seeds)

    def _is_whole(self, seed):
        draft = import_pair([self._text([seed], "v", machine) for machine in (0, 1)])
        return not any(it.kind is RemarkKind.LOST for it in draft.remarks)

    def run(self):
        """One machine starts after the other: with `nopreempt` the first holds."""
        rngs = {seed: Random(seed) for seed in self.seeds}
        for machine in (0, 1):
            self._start(machine)
            self._compare(f"machine {machine} starts")
        self._is_starting = False
        for step in range(FAULTS):
            done = {}
            for seed, rng in rngs.items():
                done[seed] = fault = (*rng.choice(self._write(seed, "k", 0).faults), rng.choice((0, 1)))
                self._toggle(*fault)
            self._compare(f"fault {step}", done)
        for machine in (0, 1):
            for letter, program in PROGRAMS.items():
                self._pair.stop(f"{letter}{machine}", program)
            self._compare(f"machine {machine} stops")

    def _start(self, machine):
        imported = write_draft(import_pair([self._text(self.seeds, "v", it) for it in (0, 1)]))
        self._pair.start(f"v{machine}", "kubevip", imported)
        self._pair.wait_until(lambda: self._pair.status(f"v{machine}")["groups"])
        self._pair.start(f"k{machine}", "keepalived", self._text(self.seeds, "k", machine))

    def _prepare(self, kind, name):
        if kind == "process":
            shutil.copy(shutil.which("sleep"), self._folder / f"{name}d")
            self._failed[name] = None
            self._toggle(kind, name, 0)
        for host in ("k0", "k1", "v0", "v1") if kind == "device" else ():
            with self._network.hosts[host].netlink() as inside:
                inside.link("add", ifname=name, kind="veth", peer=f"{name}p")
                for device in (name, f"{name}p"):
                    inside.link("set", ifname=device, state="up")

    def _toggle(self, kind, name, machine):
        if kind == "process":
            if process := self._failed[name]:
                process.kill()
                process.wait()
            self._failed[name] = None if process else subprocess.Popen([self._folder / f"{name}d", "3600"])
            return
        mark = self._folder / "failing" / f"{machine}-{name}"
        mark.unlink() if mark.exists() else mark.touch()
        for letter in PROGRAMS if kind == "device" else ():
            with self._network.hosts[f"{letter}{machine}"].netlink() as inside:
                inside.link("set", ifname=f"{name}p", state="down" if mark.exists() else "up")

    def _compare(self, step, done=None):
        """Note the seeds whose pairs differ for good, and forget the calls of this step."""
        time.sleep(SETTLE_SECONDS)  # noqa: TID251 -- keepalived says nothing when it has decided to do nothing
        end = time.monotonic() + PATIENCE_SECONDS
        racing = {seed for seed, (kind, *_) in (done or {}).items() if kind == "process"}
        while True:
            theirs, ours = (self._observe(letter, racing) for letter in PROGRAMS)
            differing = [it for it in self.seeds if str(it) not in self.differences and theirs[it] != ours[it]]
            if not differing or time.monotonic() > end:
                break
            time.sleep(0.5)  # noqa: TID251
        for seed in differing:
            failing = sorted(it.name for it in (self._folder / "failing").glob(f"?-s{seed}c*"))
            self.differences[str(seed)] = (
                f"{step} {(done or {}).get(seed, '')}, failing: {failing}\n"
                f"  keepalived: {theirs[seed]}\n  kubevip:    {ours[seed]}"
            )
        for file in (self._folder / "calls").iterdir():
            file.unlink()

    def _read_calls(self, file):
        """keepalived calls a script for the first time while some checks have answered and others have not."""
        calls = file.read_text().splitlines()
        return [calls[0].rpartition(" ")[0], *calls[1:]] if calls and self._is_starting else calls

    def _observe(self, letter, racing):
        """Return, by seed, the machines that have each address, their routes, and the calls of each script.

        For the seeds in `racing`, the last states take the place of the calls.
        """
        machines, tables = [], []
        for machine in (0, 1):
            with self._network.hosts[f"{letter}{machine}"].entered():
                machines.append(read_machine())
                tables.append([it.split() for it in Path("/proc/thread-self/net/route").read_text().splitlines()])
        seen = {}
        for seed in self.seeds:
            addresses = [ip_address(it) for it in self._write(seed, letter, 0).addresses]
            holders = [[at for at, machine in enumerate(machines) if machine.device_of(it)] for it in addresses]
            networks = [
                ip_network(it).network_address.packed[::-1].hex().upper() for it in self._write(seed, letter, 0).routes
            ]
            routes = [[(row[0], row[2], row[6]) for row in table if row[1] in networks] for table in tables]
            files = sorted(
                it for end in ("-", "[ab]-") for it in (self._folder / "calls").glob(f"{letter}?-s{seed}{end}*")
            )
            calls = {it.name[1:]: self._read_calls(it) for it in files}
            states = self._last_states.setdefault((letter, seed), {})
            states |= {
                name: lines[-1].split()[2] for name, lines in calls.items() if lines and name.endswith("-notify")
            }
            seen[seed] = holders, routes, states if seed in racing else calls
        return seen


def judge(seeds, folder: Path) -> dict:
    """Return the differences by seed, and which seeds were compared. Only in the lab's sandbox."""
    with open_network() as network, ExitStack() as stack:
        own = Judge(list(seeds), folder, network, stack)
        own.run()
        return {"compared": own.seeds, "differences": own.differences}
