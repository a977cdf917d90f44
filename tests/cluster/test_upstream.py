"""Kubernetes' own tests of load balancers, against the manifest of the quick start."""

import json
from contextlib import suppress

from tests.cluster.cluster import CommandError, documented

#: These want answers from two endpoints under the policy Local, but the holder serves only its own. They pass when it
#: has two, or when the address moves meanwhile. `test_routing.py` passes the first through a router.
MAY_FAIL = (
    "should target all nodes with endpoints",
    "should be able to switch session affinity for LoadBalancer service with Local traffic policy",
)


def test_kubernetes_tests_of_load_balancers_pass(nodes):
    nodes.tool("create", 1, 2)
    nodes.sh(
        "n1", documented("how-to/install/kubernetes.md", "kubevip manifest daemonset --services --pool", "global=")
    )
    nodes.wait_for_roll_out()
    with suppress(CommandError):  # the report says which
        nodes.tool("upstream")
    (suite,) = json.loads((nodes.state / "upstream.json").read_text())
    tests = [it for it in suite["SpecReports"] if it["LeafNodeType"] == "It" and it["NumAttempts"]]
    for it in tests:
        print(f"{it['State']:8}{it['RunTime'] / 1e9:5.0f} s  {it['LeafNodeText']}")
        print(it.get("Failure", {}).get("Message", "")[:500], end="\n" * ("Failure" in it))
    assert len(tests) == 17
    failed = [it["LeafNodeText"] for it in tests if it["State"] != "passed"]
    assert [text for text in failed if not text.startswith(MAY_FAIL)] == []
