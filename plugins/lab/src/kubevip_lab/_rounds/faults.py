"""The faults that `kubevip lab` can inject into a node of its test network, and their repairs.

Each fault has two functions, `inject` and `repair`. After `repair`, the nodes recover without further help.
`lab.subject` is the program under test. In kubevip, the control process runs the election, and the keeper restarts it.
"""

from __future__ import annotations

import os
import signal
from typing import TYPE_CHECKING

from attrs import frozen

from kubevip.errors import KubevipError
from kubevip_lab._network.daemon import send

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from kubevip_lab._network.lab import Lab

_STOP_SECONDS = 15.0  # as long as a service manager would wait


@frozen(kw_only=True)
class Fault:
    """One fault. `done` and `undone` follow the node's name in the output: "n1 frozen", "n1 resumed".

    `may_stay` means that the same node may legitimately hold the address again. `rest_seconds` is the pause before the
    fault is repeated.
    """

    name: str
    done: str
    undone: str
    inject: Callable[[Lab, str], None]
    repair: Callable[[Lab, str], None]
    may_stay: bool = False
    rest_seconds: float = 0.0


def _kill(lab: Lab, node: str) -> None:
    pid = lab.subject.control_process(node)
    if pid is None:
        raise KubevipError(f"{node} has no control process to kill")
    send((pid,), signal.SIGKILL)


def _kill_all(lab: Lab, node: str) -> None:
    # Stop all processes first. Otherwise one process could react to the death of another.
    _freeze(lab, node)
    lab.subject.daemons[node].kill()


def _terminate(lab: Lab, node: str) -> None:
    pid = lab.subject.daemons[node].pid
    if pid is None:
        raise KubevipError(f"{lab.subject.name} does not run on {node}")
    os.kill(pid, signal.SIGTERM)


def _freeze(lab: Lab, node: str) -> None:
    daemon = lab.subject.daemons[node]
    tree = daemon.tree()
    if not tree:
        raise KubevipError(f"{lab.subject.name} does not run on {node}")
    send(tree, signal.SIGSTOP)
    send(set(daemon.tree()) - set(tree), signal.SIGSTOP)  # forked before their parent was stopped


def _resume(lab: Lab, node: str) -> None:
    send(lab.subject.daemons[node].tree(), signal.SIGCONT)


def _restart(lab: Lab, node: str) -> None:
    lab.subject.daemons[node].wait(_STOP_SECONDS)
    lab.subject.daemons[node].start()


def _stop_and_start(lab: Lab, node: str) -> None:
    # The keeper would restart the control process itself, but it backs off when that process keeps dying.
    if lab.subject.daemons[node].pid is not None:
        _terminate(lab, node)
    _restart(lab, node)


def _power_off(lab: Lab, node: str) -> None:
    _freeze(lab, node)  # so that no process sees the link go
    lab.network.cut(node)
    lab.subject.daemons[node].kill()


def _power_on(lab: Lab, node: str) -> None:
    lab.subject.daemons[node].wait(_STOP_SECONDS)
    lab.network.forget_addresses(node)
    lab.network.restore(node)
    lab.subject.daemons[node].start()


def _restart_nginx(lab: Lab, node: str) -> None:
    lab.web_servers[node].wait(_STOP_SECONDS)
    lab.web_servers[node].start()


def _move(lab: Lab, node: str) -> None:
    others = [each for each in lab.nodes if each != node]
    if not others:
        raise KubevipError(f"the address cannot move: {node} is the only node")
    refusals: list[KubevipError] = []
    for other in others:  # a node that was cut off in the last round may still be unfit
        try:
            lab.subject.move(node, other)
        except KubevipError as error:
            refusals.append(error)
        else:
            return
    raise refusals[0]


FAULTS: Mapping[str, Fault] = {
    fault.name: fault
    for fault in (
        Fault(name="term", done="stopped (SIGTERM)", undone="started again", inject=_terminate, repair=_restart),
        Fault(
            name="kill",
            done="control process killed",
            undone="started again",
            inject=_kill,
            repair=_stop_and_start,
            may_stay=True,
        ),
        Fault(name="killall", done="all processes killed", undone="started again", inject=_kill_all, repair=_restart),
        Fault(name="freeze", done="frozen (SIGSTOP)", undone="resumed", inject=_freeze, repair=_resume),
        Fault(
            name="cut",
            done="link cut",
            undone="link restored",
            inject=lambda lab, node: lab.network.cut(node),
            repair=lambda lab, node: lab.network.restore(node),
        ),
        Fault(name="poweroff", done="powered off", undone="powered on", inject=_power_off, repair=_power_on),
        Fault(name="move", done="told to hand over", undone="left alone", inject=_move, repair=lambda lab, node: None),
        Fault(
            name="partition",
            done="parted from the other nodes",
            undone="joined with them again",
            inject=lambda lab, node: lab.network.partition(node, (other for other in lab.nodes if other != node)),
            repair=lambda lab, node: lab.network.heal(),
        ),
        Fault(
            name="nginx",
            done="nginx killed",
            undone="nginx started again",
            inject=lambda lab, node: send(filter(None, [lab.web_servers[node].pid]), signal.SIGKILL),
            repair=_restart_nginx,
            rest_seconds=10.0,  # a group leaves an unfit node at most once in that time
        ),
    )
}
