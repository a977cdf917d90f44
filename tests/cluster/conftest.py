"""Tests in real kubeadm clusters. `make test-cluster` builds the images and runs them, as root.

Each file has a cluster of its own, and its tests build on each other. KEEP_CLUSTER=1 leaves the cluster up.
"""

import os

import pytest
from tests.cluster.cluster import Cluster


@pytest.fixture(scope="module")
def nodes(request):
    """A cluster that has no node yet, named after the file."""
    cluster = Cluster(request.path.stem.removeprefix("test_").replace("_", ""))
    cluster.tool("down")
    yield cluster
    if not os.environ.get("KEEP_CLUSTER"):
        cluster.tool("down")


def pytest_itemcollected(item):
    """Every test in this directory starts programs."""
    item.add_marker("process")
