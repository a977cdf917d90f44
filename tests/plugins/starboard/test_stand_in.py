"""When starboard runs without a configuration file."""

import pytest

from kubevip import structure
from kubevip_starboard._config import StarboardConfig
from kubevip_starboard.plugin import desired, from_environment


@pytest.mark.parametrize(
    ("environment", "runs"),
    [
        ({}, False),
        ({"KUBECONFIG": "/x", "KUBEVIP_PLUGINS": "starboard"}, True),
        ({"KUBECONFIG": "/x", "KUBEVIP_PLUGINS": "k8s,arp,tcp,starboard"}, True),
        ({"KUBECONFIG": "/x", "KUBEVIP_PLUGINS": "k8s,arp,starboard"}, False),
    ],
)
def test_starboard_runs_unless_kube_proxy_balances(environment, runs):
    assert (from_environment(environment) is not None) is runs


def test_starboard_reads_the_pools_of_the_cloud_provider():
    """Both read the same variables; else starboard would keep the ranges of other pools."""
    pools = {"KUBEVIP_NAMESPACE": "lb", "KUBEVIP_CONFIG_MAP": "mine"}
    section = from_environment({"KUBECONFIG": "/x", "KUBEVIP_PLUGINS": "starboard", **pools})
    (instance,) = desired(structure(section, StarboardConfig)).instances
    assert instance.section.data == {"namespace": "lb", "configMaps": ["mine"]}
