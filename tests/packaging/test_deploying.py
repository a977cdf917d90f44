"""`make load-image` and `make deploy`, with scripts for the programs of a cluster. tests/cluster has real nodes."""

import json
import os
import shutil
import subprocess
import tarfile

import pytest
import yaml
from tests.support.checkout import ROOT

pytestmark = pytest.mark.process

ANSWERS = "case $* in *version) exit;; esac; "
PROGRAMS = {
    "ssh": 'export NODE=$2; shift 2; [ $NODE != off ] && PATH=$HERE/$NODE:$PATH ${LOGIN:-sh} -c "$*"',
    "uname": "echo x86_64",
    "id": "echo 0",
    "ctr": ANSWERS
    + """[ $1 != namespaces ] || exec echo ${NAMESPACE:-moby}
        echo "$NODE ctr $*" >>$HERE/calls; cmp - $ARCHIVE""",
    "pi/uname": "echo aarch64",
    "getconf": "echo 64",
    "pi32/uname": "echo aarch64",
    "pi32/getconf": "echo 32",
    "agent/id": "echo 1000",
    "agent/sudo": ANSWERS + 'echo "$NODE sudo" >>$HERE/calls; shift; "$@"',
    "agent/k3s": 'echo "$NODE k3s $*" >>$HERE/calls; cmp - $ARCHIVE',
    "zero/k0s": ANSWERS + 'echo "$NODE k0s $*" >>$HERE/calls; cmp - $ARCHIVE',
    "micro/microk8s": ANSWERS + 'echo "$NODE microk8s $*" >>$HERE/calls; cmp - $ARCHIVE',
    "external/k0s": "exit 1",
    "rancher/rke2": "exit 1",
    "rancher/id": "echo 1000",
    "rancher/sudo": ANSWERS + 'shift; echo "$NODE $*" >>$HERE/calls; cmp - $ARCHIVE',
    # The checksum of the applied manifest stands for the generation of the DaemonSet.
    "kubectl": """cat >$HERE/$1.yaml
        if [ $1 != get ]; then echo "$1 $2" >>$HERE/calls
        elif [ -e $HERE/apply.yaml ]; then cksum $HERE/apply.yaml; fi""",
}
IMPORT = "ctr -n k8s.io images import -"
DEPLOY = ["apply -f", "rollout status"]


@pytest.fixture
def architecture():
    return "amd64"


@pytest.fixture
def make(tmp_path, architecture):
    """Return a function that runs make, and returns its exit status and the calls that changed something."""
    for name, text in PROGRAMS.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    config = json.dumps({"architecture": architecture})
    with tarfile.open(tmp_path / "image.tar", "w") as archive:
        for name, text in (("manifest.json", '[{"Config": "c.json"}]'), ("c.json", config)):
            (tmp_path / name).write_text(text)
            archive.add(tmp_path / name, name)
    (tmp_path / "calls").touch()
    variables = {"PATH": f"{tmp_path}:{os.environ['PATH']}", "HERE": tmp_path, "ARCHIVE": tmp_path / "image.tar"}
    variables |= {name: value for name, value in os.environ.items() if name.startswith(("LANG", "LC_"))}

    def run(*arguments):
        done = subprocess.run(["make", *arguments], cwd=ROOT, env=variables, check=False, timeout=60)
        return done.returncode, (tmp_path / "calls").read_text().splitlines()

    return run


@pytest.mark.parametrize("shell", ["sh", "bash --norc", "zsh -f", "fish --no-config", "tcsh -f"])
def test_image_reaches_each_node_with_any_login_shell(make, shell, tmp_path):
    if not shutil.which(program := shell.split()[0]):
        pytest.skip(f"{program} is not installed")
    done = make("load-image", "NODES=n1 agent", f"LOGIN={shell}", f"HOME={tmp_path}")
    assert done == (0, [f"n1 {IMPORT}", "agent sudo", f"agent k3s {IMPORT}"])


@pytest.mark.parametrize(
    ("node", "call"),
    [
        ("zero", f"k0s {IMPORT}"),
        ("micro", "microk8s ctr images import -"),
        ("rancher", "/var/lib/rancher/rke2/bin/ctr -a /run/k3s/containerd/containerd.sock -n k8s.io images import -"),
    ],
)
def test_image_goes_to_the_installers_own_containerd(make, node, call):
    """Each node also has the `ctr` of Docker's containerd."""
    assert make("load-image", f"NODES={node}", "NAMESPACE=k8s.io") == (0, [f"{node} {call}"])


@pytest.mark.parametrize(("namespace", "result"), [("k8s.io", (0, [f"external {IMPORT}"])), ("moby", (2, []))])
def test_external_containerd_gets_the_image_if_a_kubelet_uses_it(make, namespace, result):
    assert make("load-image", "NODES=external", f"NAMESPACE={namespace}") == result


@pytest.mark.parametrize("node", ["off", "pi"])
def test_node_that_fails_does_not_stop_the_others(make, node):
    assert make("load-image", f"NODES={node} n1") == (2, [f"n1 {IMPORT}"])


@pytest.mark.parametrize("line", ["load-image", "load-image NODES=n1 ARCHIVE=Makefile", "deploy", "deploy POOL=lan"])
def test_bad_input_changes_nothing(make, line):
    assert make(*line.split()) == (2, [])


@pytest.mark.parametrize(("architecture", "nodes"), [("arm", ["pi32"]), ("arm64", ["pi", "pi32"])])
def test_32_bit_system_on_a_64_bit_kernel_takes_both(make, nodes):
    assert make("load-image", "NODES=n1 pi pi32") == (2, [f"{it} {IMPORT}" for it in nodes])


@pytest.mark.parametrize("image", ["kubevip:dev", "registry.example:5000/kubevip"])
def test_deploy_refuses_an_incomplete_image_name(make, image):
    assert make("deploy", "POOL=10.0.0.8/29", f"IMAGE={image}") == (2, [])


@pytest.mark.parametrize(("tag", "calls"), [(1, ["apply -f", "rollout restart", "rollout status"]), (2, DEPLOY)])
def test_second_deploy_replaces_the_pods_once(make, tag, calls):
    make("deploy", "POOL=10.0.0.8/29", "IMAGE=registry.example/kubevip:1")
    assert make("deploy", "POOL=10.0.0.8/29", f"IMAGE=registry.example/kubevip:{tag}") == (0, DEPLOY + calls)


def test_deploy_applies_the_pool_and_awaits_the_daemonset(make, tmp_path):
    done = make("deploy", "POOL=10.0.0.8/29", "IMAGE=registry.example/kubevip:1", "ARGS=--namespace lb")
    assert done == (0, DEPLOY)
    *_, pools, daemon_set = yaml.safe_load_all((tmp_path / "apply.yaml").read_text())
    assert pools["data"] == {"cidr-global": "10.0.0.8/29"}
    assert yaml.safe_load((tmp_path / "rollout.yaml").read_text()) == daemon_set
    assert daemon_set["metadata"]["namespace"] == "lb"
    assert daemon_set["spec"]["template"]["spec"]["containers"][0]["image"] == "registry.example/kubevip:1"


@pytest.mark.parametrize(
    ("options", "uses_excluded_nodes"),
    [
        ("--spread", True),
        ("--election k8s", True),
        ("--election k8s --vip 192.0.2.75", True),
        ("--bgp-as 65001 --bgp-peer 192.0.2.1=65000", False),
        ("--bgp-as 65001 --bgp-peer 192.0.2.1=65000 --vip 192.0.2.75", True),
    ],
)
def test_deploy_takes_the_options_of_the_manifest(make, capfd, options, uses_excluded_nodes):
    assert make("deploy", "POOL=10.0.0.8/29", f"ARGS={options}") == (0, DEPLOY)
    assert ("exclude-from-external-load-balancers" not in capfd.readouterr().out) == uses_excluded_nodes
