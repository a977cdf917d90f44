"""Operates the machines of `kubevip lab chaos` as an administrator would: power, disks, configuration and commands.

Each machine is a network namespace. All waiting goes through the ARP monitor, which records who answers for each
virtual IP, so that the detection of split brain never pauses.
"""

from __future__ import annotations

import shutil
import signal
import tempfile
from time import monotonic
from typing import TYPE_CHECKING

from attrs import define, evolve, field

from kubevip.errors import KubevipError
from kubevip_lab._chaos.audit import NOTICE_SECONDS, find_status_seconds
from kubevip_lab._chaos.auditor import Auditor
from kubevip_lab._chaos.checks import find_unanswered
from kubevip_lab._network.daemon import send
from kubevip_lab._rounds.faults import FAULTS
from kubevip_lab._subjects.kubevip import THIS_INSTALLATION, Kubevip, group_name

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from kubevip_lab._chaos.checks import Balancer
    from kubevip_lab._network.lab import Lab, Plan
    from kubevip_lab._subjects.kubevip import Setup
    from kubevip_lab._watch.arp_monitor import ArpMonitor

_STOP_SECONDS = 15.0  # TimeoutStopSec of the unit
_COMMAND_SECONDS = 120.0  # longer than any command waits by itself
_RETRY_SECONDS = 1.0
_HISTORY_SECONDS = 0.5  # a new holder has written its record by then
#: During an upgrade, the raft voters promise to support the holder for up to 49 s. A failover or a start has to wait
#: until that promise has expired.
_UPGRADE_PROMISE_SECONDS = 49.0


@define
class Cluster:
    """The nodes of a lab. `plan.nodes` are the members, and only members have a daemon.

    `timeout` is how long each step may take, in seconds. `upgraded` lists the machines that run this installation
    instead of the one in the setup. Each method raises a `KubevipError` that says which step failed.
    """

    lab: Lab
    plan: Plan
    monitor: ArpMonitor
    balancers: list[Balancer]
    timeout: float
    report_line: Callable[[str], None]  # prints a line of progress
    upgraded: set[str] = field(factory=set[str])
    audited_since: float = field(factory=monotonic)  # earlier records are not compared with the client's observations
    thawed_at: dict[str, list[float]] = field(factory=dict[str, list[float]])  # by node, when each freeze ended
    _promised_until: float = 0.0

    @property
    def members(self) -> tuple[str, ...]:
        """The nodes that the files list."""
        return tuple(self.plan.nodes)

    @property
    def kubevip(self) -> Kubevip:
        """The kubevip daemons under test. Every action except the random faults needs kubevip."""
        assert isinstance(self.lab.subject, Kubevip)
        return self.lab.subject

    @property
    def setup(self) -> Setup:
        """How the nodes are installed."""
        assert self.kubevip.setup is not None
        return self.kubevip.setup

    def list_others(self, nodes: Collection[str]) -> list[str]:
        """Return the members without `nodes`."""
        return [member for member in self.members if member not in nodes]

    def find_program(self, node: str) -> tuple[str, ...]:
        """Return the command `kubevip` of a machine."""
        return THIS_INSTALLATION if node in self.upgraded else self.setup.program

    def name_group(self, address: int) -> str:
        """Return the group of the virtual IP with this number."""
        return group_name(0 if self.plan.is_one_group else address)

    def wait_for(self, find_obstacle: Callable[[], str]) -> None:
        """Wait until `find_obstacle` returns "". Meanwhile no status may look good beside an address that is down."""
        seconds = self._choose_timeout()
        end = monotonic() + seconds
        self.monitor.watch_holders(0.0)
        while obstacle := find_obstacle():
            if monotonic() > end:
                raise KubevipError(f"after {seconds:g} s, {obstacle}")
            self.watch(0.25)

    def watch(self, seconds: float) -> None:
        """Let time pass. Fail if a node's status shows no problem while an address is down."""
        end = monotonic() + seconds
        while (left := end - monotonic()) > 0:
            self.monitor.watch_holders(min(left, 1.0))
            if self.list_audited() and (untruth := self._make_auditor().find_green_status()):
                raise KubevipError(untruth)

    def watch_statuses(self) -> None:
        """Let enough time pass that every status has to show an address that is down now, even after a start."""
        self.watch(NOTICE_SECONDS + self._status_seconds + 1)

    @property
    def _status_seconds(self) -> float:
        return find_status_seconds(len(self.members))

    def list_audited(self) -> list[str]:
        """Return the members whose status and history are compared with the client's observations."""
        if not isinstance(self.lab.subject, Kubevip) or self.setup.config is not None:
            return []
        current = [node for node in self.kubevip.state if self.find_program(node) == THIS_INSTALLATION]
        return current if len(current) > 1 else []

    def wait_until_true(self) -> None:
        """Wait until every node's status names the holders that answer."""
        if self.list_audited():
            self.wait_for(self._make_auditor().find_wrong_holder)

    def check_histories(self) -> None:
        """Fail if a node's history differs from what the client has seen."""
        if self.list_audited():
            self.monitor.watch_holders(_HISTORY_SECONDS)
            if untruth := self._make_auditor().find_untrue_history(self.audited_since, self.thawed_at):
                raise KubevipError(untruth)

    def _make_auditor(self) -> Auditor:
        addresses = (*enumerate(self.monitor.vips), *enumerate(self.monitor.second_vips))
        groups = {str(address): self.name_group(number) for number, address in addresses}
        return Auditor(self.kubevip, self.monitor, self.list_audited(), groups, self._status_seconds)

    def _choose_timeout(self) -> float:
        return self.timeout + (_UPGRADE_PROMISE_SECONDS if monotonic() < self._promised_until else 0.0)

    def find_unanswered(self, without: Collection[str] = ()) -> str:
        """Return what does not answer, or which address a node of `without` holds; "" if there is no problem."""
        return find_unanswered(self.monitor, self.balancers, self.list_others(without))

    def wait_until_served(self, without: Collection[str] = ()) -> None:
        """Wait until each address and each load balancer answers, on another member than those of `without`."""
        self.wait_for(lambda: self.find_unanswered(without))

    def wait_until_ready(self) -> None:
        """Wait until each address and each load balancer answers, and all members take part."""
        self.wait_for(lambda: self.find_unanswered() or self.lab.subject.trouble())

    def run(self, node: str, *words: str) -> None:
        """Run a command of kubevip on a machine, once."""
        error = self._try_command(node, words)
        if error:
            raise KubevipError(error)

    def run_until_accepted(self, node: str, *words: str) -> None:
        """Run a command that a cluster may refuse for a while, as when a member has just started."""
        end = monotonic() + self._choose_timeout()
        while error := self._try_command(node, words):
            if monotonic() > end:
                raise KubevipError(error)
            self.monitor.watch_holders(_RETRY_SECONDS)

    def kill_command(self, node: str, words: tuple[str, ...], seconds: float) -> None:
        """Start a command of kubevip on a machine, and kill it after `seconds`, unless it has ended by then."""
        self.report_line(f"the next command is killed after {seconds:.2f} s")
        self._try_command(node, words, seconds)

    def move_address(self, address: int, node: str) -> None:
        """Make `node` the holder of the virtual IP with this index. With VRRP, the other nodes drain for that."""
        vip = self.monitor.vips[address]
        holders = self.monitor.find_holders(vip)
        if holders == [node]:
            return
        others = self.list_others([node])
        is_vrrp = self.setup.election == "vrrp"
        if is_vrrp:
            for other in others:
                self.run(other, "drain")
        else:
            self.run_until_accepted((holders or others)[0], "move", self.name_group(address), node)
        self.wait_for(lambda: "" if self.monitor.find_holders(vip) == [node] else f"{node} does not answer for {vip}")
        self.wait_until_served()
        if is_vrrp:
            for other in others:
                self.run(other, "drain", "--undo")

    def upgrade(self, node: str) -> None:
        """Hot-upgrade a machine's running daemon to the version that is now installed there."""
        self.run_until_accepted(node, "reload", "--upgrade")
        self._promised_until = monotonic() + _UPGRADE_PROMISE_SECONDS

    def _try_command(self, node: str, words: tuple[str, ...], seconds: float = _COMMAND_SECONDS) -> str:
        """Run a command; return its error, or "" if it succeeds."""
        command = f"`kubevip {' '.join(words)}` on {node}"
        self.report_line(command)
        arguments = [*self.find_program(node), *words]
        with tempfile.TemporaryFile() as output:
            process = self.lab.network.hosts[node].start(
                arguments, output=output, environment=self.setup.make_environment(node)
            )
            self.monitor.watch_holders(seconds, lambda: process.poll() is not None)
            process.kill()
            status = process.wait()
            output.seek(0)
            text = " ".join(output.read().decode(errors="replace").split())
        self.report_line(f"  exit status {status}: {text}")
        return f"{command} ended with status {status}: {text}" if status else ""

    def write_files(self) -> None:
        """Write the members and the load balancers into the file of every member."""
        lines = tuple(balancer.write(self.plan) for balancer in self.balancers[1:])
        self.plan = evolve(self.plan, more_balancers=lines)
        for node in self.members:
            self.setup.write_file(self.plan, node)

    def install(self, node: str) -> None:
        """Make a machine's next start use its present installation."""
        daemon = self.setup.make_daemon(self.plan, self.lab.network.hosts[node], self.find_program(node))
        self.kubevip.daemons.setdefault(node, daemon).arguments = daemon.arguments
        self.kubevip.state[node] = self.setup.directory / node

    def start(self, nodes: Collection[str]) -> None:
        """Start the daemons, and wait until they answer commands."""
        self.report_line(f"starting {' '.join(nodes)}")
        for node in nodes:
            self.kubevip.daemons[node].start()
        self.wait_for(lambda: self._find_start_obstacle(nodes))

    def _find_start_obstacle(self, nodes: Iterable[str]) -> str:
        for node in nodes:
            try:
                if not self.kubevip.read_status(node).groups:
                    return f"{node} has no group"
            except KubevipError as error:
                return f"{node}: {error}"
        return ""

    def stop(self, nodes: Collection[str]) -> None:
        """Stop the daemons at the same time, as `systemctl stop` does."""
        self.report_line(f"stopping {' '.join(nodes)}")
        daemons = {node: self.kubevip.daemons[node] for node in nodes}
        send(filter(None, (daemon.pid for daemon in daemons.values())), signal.SIGTERM)
        self.monitor.watch_holders(_STOP_SECONDS, lambda: all(daemon.pid is None for daemon in daemons.values()))
        for node, daemon in daemons.items():
            if daemon.exit_status is None:
                raise KubevipError(f"{node} did not stop within {_STOP_SECONDS:g} s")
            if daemon.exit_status:
                raise KubevipError(f"{node} stopped with status {daemon.exit_status}")

    def power_off(self, nodes: Collection[str], *, is_abrupt: bool = True) -> None:
        """Switch machines off. Their kernels forget addresses and firewall tables."""
        if not is_abrupt:
            self.stop(nodes)
        self.report_line(f"powering off {' '.join(nodes)}")
        for node in nodes:
            if self.kubevip.daemons[node].pid is None:
                self.lab.network.cut(node)
            else:
                FAULTS["poweroff"].inject(self.lab, node)
            self.lab.network.forget_addresses(node)
            self.lab.network.flush_firewall(node)

    def power_on(self, nodes: Collection[str]) -> None:
        """Switch machines on, and wait until their daemons answer commands."""
        for node in nodes:
            self.lab.network.restore(node)
        self.start(nodes)

    def erase_disks(self, nodes: Iterable[str]) -> None:
        """Remove the state directories of machines that are off. They keep their files and certificates."""
        for node in nodes:
            self.report_line(f"erasing the disk of {node}")
            shutil.rmtree(self.kubevip.state[node])
