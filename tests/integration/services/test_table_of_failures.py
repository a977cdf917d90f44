"""Plays each row of the manual's table "Which failures are survived", in the simulator and with real daemons.

The first three cells of a row select its clusters, its failures and its check. A row with another text fails.
"""

from functools import partial

import pytest
from tests.integration.services.failing_clusters import Shape, run_daemons, run_simulation
from tests.support.checkout import ROOT

PAGE = ROOT / "docs/reference/kubernetes.md"

PAIRS = [Shape(2), Shape(2, servers=1), Shape(2, servers=2)]
CLUSTERS = {
    "any, with all nodes running": [Shape(1), Shape(2), Shape(3)],
    "any pair": PAIRS,
    "two workers": [Shape(2)],
    "one server and one worker": [Shape(2, servers=1)],
    "two servers": [Shape(2, servers=2)],
    "three nodes or more": [Shape(3), Shape(5)],
    "three servers and workers": [Shape(5, servers=3)],
    "three nodes or three static Pods": [Shape(3), Shape(3, is_static=True)],
    "three static Pods": [Shape(3, is_static=True)],
    "two static Pods": [Shape(2, is_static=True)],
}


def lose_api(cluster):
    cluster.cut_api()


def crash(cluster, node):
    cluster.crash(node)


def crash_worker(cluster, voter):
    cluster.cordon("n2" if voter == "n1" else "n1")
    cluster.wait_for(lambda: cluster.voters() == [voter])
    cluster.wait(8)  # a node that was alone has given itself long promises
    cluster.crash("n2")


def shut_down_without_api(cluster, node):
    cluster.cut_api()
    cluster.stop(node)


def lose_api_later(cluster, node):
    cluster.crash(node)
    cluster.wait(45)
    cluster.cut_api()


def crash_minority(cluster, has_api):
    if not has_api:
        cluster.cut_api()
    voters = sorted(cluster.voters(), key=cluster.holders().count, reverse=True)
    cluster.crash(*voters[: len(voters) // 2])


def crash_server_and_workers(cluster):
    cluster.crash("n1", "n4", "n5")


def lose_majority(cluster, how):
    voters = cluster.voters()
    for node in voters[: len(voters) // 2 + 1]:
        if how != "stop":
            cluster.crash(node)
        getattr(cluster, how)(node)


def restart_two(cluster, without, *, moves_manifests=False):
    for node in cluster.names:
        if moves_manifests:
            cluster.move_manifests_away(node)
        cluster.stop(node)
        cluster.wait(8)
    cluster.start(*[node for node in cluster.names if node != without])


def stop_voter(cluster):
    cluster.stop(*cluster.voters())


def each(failure, **choices):
    ((name, values),) = choices.items()
    return {str(value): partial(failure, **{name: value}) for value in values}


FAILURES = {
    "only the API is away": {"": lose_api},
    "either node crashes": each(crash, node=["n1", "n2"]),
    "the worker crashes, even if the server is cordoned": each(crash_worker, voter=["n1", "n2"]),
    "either node shuts down, and the API is away": each(shut_down_without_api, node=["n1", "n2"]),
    "either node has been off for 45 s, then the API is away": each(lose_api_later, node=["n1", "n2"]),
    "a minority of the voters crashes, with or without the API": each(crash_minority, has_api=[True, False]),
    "one server and all workers crash": {"": crash_server_and_workers},
    "most voters are stopped, deleted or tainted": each(lose_majority, how=["stop", "delete", "taint"]),
    "all shut down, and any two start": each(restart_two, without=["n1", "n3"]),
    "all manifests are moved away, and put back on two nodes": {
        "": partial(restart_two, without="n3", moves_manifests=True)
    },
    "the voter shuts down": {"": stop_voter},
}


def keeps(cluster, holders, seconds=8):
    """The default outlasts the lease of a pair, and the last promise under it."""
    deadline = cluster.now + seconds
    while cluster.now < deadline:
        assert cluster.holders() == holders
        cluster.wait(0.1)


def is_up(cluster, before, seconds):
    keeps(cluster, cluster.wait_for(cluster.holders, seconds))


def is_up_again(cluster, before, seconds):
    cluster.wait(2)  # a holder that has lost its quorum still has the address for a moment
    is_up(cluster, before, seconds - 2)


def is_down(cluster, before):
    cluster.wait(6)
    keeps(cluster, [], 15)


RESULTS = {
    "do not move": keeps,
    "stay up": partial(is_up, seconds=0),
    "up at once": partial(is_up, seconds=3),
    **{f"up in {seconds} s": partial(is_up_again, seconds=seconds) for seconds in (15, 30, 60)},
    "down": is_down,
}

REAL = [pytest.mark.netns, pytest.mark.slow, pytest.mark.apiserver, pytest.mark.timeout(400)]
REAL_IN_CI = "row5-2nodes-2servers-n1"


def list_cases():
    section = PAGE.read_text().partition("### Which failures are survived")[2].partition("\n#")[0]
    _, *rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("| ")]
    assert {row[1] for row in rows} == FAILURES.keys()
    for number, (clusters, failures, result, *_) in enumerate(rows, 1):
        for shape in CLUSTERS[clusters]:
            for variant, failure in FAILURES[failures].items():
                name = f"row{number}-{shape}-{variant}".rstrip("-")
                case = (shape, failure, RESULTS[result])
                if not shape.is_static:
                    yield pytest.param(run_simulation, *case, id=f"simulated-{name}", marks=pytest.mark.computing)
                if shape != Shape(5):  # three real nodes show the same
                    marks = REAL if name == REAL_IN_CI else [*REAL, pytest.mark.long]
                    yield pytest.param(run_daemons, *case, id=f"real-{name}", marks=marks)


@pytest.mark.parametrize(("run", "shape", "failure", "check"), list(list_cases()))
def test_cluster_does_what_the_manuals_table_says(tmp_path, run, shape, failure, check):
    def play(cluster):
        before = cluster.holders()
        assert len(before) == 1
        failure(cluster)
        check(cluster, before)

    run(shape, tmp_path, play)
