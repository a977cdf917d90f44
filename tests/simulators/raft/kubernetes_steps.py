"""Steps with which a test plays its own schedule in the Kubernetes simulation."""

from tests.simulators.raft.scenarios import Scenario

CALM = Scenario(loss=0.0, slow=0.0, duplication=0.0, groups=1)


def wait(world, seconds):
    world.play(world.now + seconds)


def holders(world):
    return [name for name, machine in world.machines.items() if world.holds(machine, "g1")]


def stop(world, name):
    world.do(world.machines[name], lambda node, now: node.offer((), now, is_leaving=True))
    wait(world, 2)
    world.pods[name].stop(close_seconds=0.0)
    wait(world, 1)


def watch_holders(world, seconds):
    """Return who held the group in turn; "" stands for nobody."""
    seen = []
    for _ in range(round(seconds / 0.05)):
        wait(world, 0.05)
        now = "".join(holders(world))
        seen += [now] if now not in seen[-1:] else []
    return seen
