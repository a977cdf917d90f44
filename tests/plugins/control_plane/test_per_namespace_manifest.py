"""`kubevip manifest per-namespace`: the cloud provider, starboard, and a Deployment in each namespace."""

import pytest
import yaml

from kubevip_daemon._cli.main import main

POOLS = "--pool shop=10.0.0.0/29 --pool blog=10.0.1.0/29 --pool shop=10.0.2.0/29 --pool global=10.0.3.0/29"


@pytest.fixture
def printed(capsys):
    def print_manifest(line):
        assert main(["manifest", *line.split()]) == 0
        return list(yaml.safe_load_all(capsys.readouterr().out))

    return print_manifest


def test_each_namespace_with_a_pool_gets_one_deployment(printed):
    shared = "--replicas 2 --interface eth1 --image registry.example/kubevip:1"
    objects = printed(f"per-namespace {POOLS} {shared}")
    assert [it for it in objects if it["metadata"]["name"] == "kubevip-configmap"] == [
        *printed(f"deployment --namespace blog {shared}"),
        *printed(f"deployment --namespace shop {shared}"),
    ]


def test_default_replicas_fit_on_two_nodes(printed):
    assert {it["spec"]["replicas"] for it in printed(f"per-namespace {POOLS}") if it["kind"] == "Deployment"} == {2}


def test_both_agents_read_the_pools_and_serve_no_service(printed):
    objects = printed("per-namespace --existing-pools --namespace lb")
    provider, starboard = (yaml.safe_load(it["data"]["config.yaml"]) for it in objects if "data" in it)
    assert provider["agents"]["cloud-provider"]["namespace"] == starboard["agents"]["starboard"]["namespace"] == "lb"
    assert "sources" not in provider | starboard


def test_pods_of_one_node_share_no_state_directory(printed):
    pods = [it["spec"]["template"]["spec"] for it in printed(f"per-namespace {POOLS}") if "spec" in it]
    assert len({it["volumes"][0]["hostPath"]["path"] for it in pods}) == len(pods) == 4


@pytest.mark.parametrize("options", ["", "--pool shop", "--pool kube-svc=10.0.0.0/29"])
def test_bad_options_print_one_error_and_no_object(options, capsys):
    assert main(["manifest", "per-namespace", *options.split()]) == 2
    output = capsys.readouterr()
    assert (output.out, len(output.err.splitlines())) == ("", 1)
