"""The real helm renders the chart to the objects that `kubevip manifest` prints."""

import json
import subprocess
import tarfile
from hashlib import sha256
from itertools import combinations, product
from random import Random

import pytest
import yaml
from tests.support.checkout import ROOT
from tests.support.k8s.helm import helm_command, needs_helm, write_chart

from kubevip import __version__
from kubevip_daemon._cli.main import main

pytestmark = [needs_helm, pytest.mark.slow]

RELEASED = ROOT / "tests/plugins/control_plane/released"
PEER = {"address": "192.168.0.1", "asn": 4200000000}
BGP = "--bgp-as 65001 --bgp-peer 192.168.0.1=4200000000"
#: Each row has values that exclude one another, each with its options.
ROWS = [
    [
        ({"vip": "192.168.0.75"}, "--vip 192.168.0.75"),
        *(
            ({"vip": "2001:db8::75/64", "installer": it}, f"--vip 2001:db8::75/64 --installer {it}")
            for it in ("k3s", "rke2", "k0s", "talos")
        ),
    ],
    [
        (
            {"pools": {"global": "192.168.0.96/27", "shop": "10.1.0.0/29,2001:db8:1::/120"}},
            "--pool global=192.168.0.96/27 --pool shop=10.1.0.0/29,2001:db8:1::/120",
        ),
        ({"existingPools": True}, "--existing-pools"),
    ],
    [({"metallb": True}, "--metallb"), ({"metallb": "123"}, "--metallb 123")],
    [
        ({"bgp": {"asn": 65001, "peers": [PEER], "communities": ["65000:1"]}}, f"{BGP} --bgp-community 65000:1"),
        ({"bgp": {"asn": 65001, "peers": [PEER], "secret": "router"}}, f"{BGP} --bgp-secret router"),
        ({"cloud": {"provider": "hetzner", "secret": "hcloud"}}, "--cloud hetzner --cloud-secret hcloud"),
        ({"cloud": {"provider": "aws", "region": "eu-west-1"}}, "--cloud aws --cloud-region eu-west-1"),
        (
            {"cloud": {"provider": "aws", "region": "eu-west-1", "secret": "keys"}},
            "--cloud aws --cloud-region eu-west-1 --cloud-secret keys",
        ),
        ({"cloud": {"provider": "probe"}}, "--cloud probe"),
    ],
    [({"metrics": True}, "--metrics")],
    [({"interface": "eth1.7"}, "--interface eth1.7")],
    [({"lastResort": True}, "--last-resort")],
    [({"spread": True}, "--spread"), ({"spread": False}, "--no-spread")],
    [
        (
            {"image": {"repository": "registry.example:5000/kubevip", "tag": "1"}},
            "--image registry.example:5000/kubevip:1",
        )
    ],
    [({}, "--namespace no")],
]


def covering():
    """Return few choices, one or none of each row, in which any two entries of the rows come together."""
    rows = [[None, *range(len(row))] for row in ROWS]
    missing = {((a, x), (b, y)) for a, b in combinations(range(len(rows)), 2) for x, y in product(rows[a], rows[b])}
    rng, chosen = Random(1), []
    while missing:
        tried = [[rng.choice(row) for row in rows] for _ in range(20)]
        chosen.append(max(tried, key=lambda it: len(missing.intersection(combinations(enumerate(it), 2)))))
        missing.difference_update(combinations(enumerate(chosen[-1]), 2))
    alone = [[at if number == row else None for number in range(len(rows))] for row in range(4) for at in (0, 1)]
    return [[ROWS[row][at] for row, at in enumerate(it) if at is not None] for it in (*alone, *chosen)]


@pytest.fixture(scope="module")
def chart(tmp_path_factory):
    return write_chart(tmp_path_factory.mktemp("chart"))


def template(chart, values, namespace="kube-system"):
    command = helm_command(chart.parent, "template", "kubevip", chart, "--namespace", namespace, "--values", "-")
    return subprocess.run(command, input=json.dumps(values), capture_output=True, text=True, check=False)


def objects_of(text):
    """Return the objects by kind and name, with the configuration parsed: helm writes it in another layout."""
    found = {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(text) if it}
    (data,) = (it["data"] for it in found.values() if "config.yaml" in it.get("data", ()))
    (pod,) = (it["spec"]["template"] for it in found.values() if it["kind"] == "DaemonSet")
    digest = pod["metadata"]["annotations"].pop("kubevip.io/config-digest")
    assert digest == sha256(data["config.yaml"].encode()).hexdigest()[:8]
    data["config.yaml"] = yaml.safe_load(data["config.yaml"])
    pod["spec"]["containers"][0].setdefault("imagePullPolicy", "IfNotPresent")  # as the API server does
    return found


def test_helm_template_equals_kubevip_manifest(chart, capsys):
    """Where the command refuses the options, the chart refuses the values."""
    compared = 0
    for choice in covering():
        values = {key: value for some, _ in choice for key, value in some.items()}
        options = " ".join(text for _, text in choice).split()
        if "vip" not in values or values.keys() & {"pools", "existingPools", "metallb"}:
            options.append("--services")
        if "vip" in values and "bgp" not in values:
            options += ["--election", "k8s"]
        while True:
            status = main(["manifest", "daemonset", *options])
            printed, rendered = capsys.readouterr(), template(chart, values, "no" if "no" in options else "kube-system")
            assert bool(rendered.returncode) == bool(status), (options, rendered.stderr)
            if not status:
                break
            option = printed.err.split(": ")[1]  # go on without it
            key = next(key for some, text in choice if text.split()[0] == option for key in some)
            del values[key]
            options = [it for it in options if it != option and (option, it) != ("--metallb", "123")]
            if "vip" in values and not values.keys() & {"pools", "existingPools", "metallb"}:
                options = [it for it in options if it != "--services"]
        assert objects_of(rendered.stdout) == objects_of(printed.out), options
        compared += 1
    assert compared > 20


def fields_of(value, path=()):
    """Yield the path of each field; the items of a list go by their names, as the API server merges them."""
    if isinstance(value, list):
        value = {it["name"]: it for it in value if isinstance(it, dict) and "name" in it}
    for key, item in value.items() if isinstance(value, dict) else ():
        yield (*path, key)
        yield from fields_of(item, (*path, key))


@pytest.mark.parametrize(
    ("released", "values"),
    [
        ("19-services", {}),
        ("20-services", {}),
        ("20-pool", {"pools": {"global": "10.0.0.0/29"}}),
        ("", {}),
    ],
)
def test_chart_writes_each_field_of_an_earlier_daemonset(chart, released, values, capsys):
    """Helm keeps the other fields of an object that it takes over. Earlier releases named the image `kubevip`."""
    main(["manifest", "daemonset", "--services", "--image", "kubevip:0.1.0"])
    earlier = (RELEASED / f"{released}.yaml").read_text() if released else capsys.readouterr().out
    before, after = (
        {field for it in yaml.safe_load_all(text) if it and it["kind"] == "DaemonSet" for field in fields_of(it)}
        for text in (earlier, template(chart, values).stdout)
    )
    assert before - after == set()


@pytest.mark.parametrize(("tag", "policy"), [("", "IfNotPresent"), ("latest", "Always")])
def test_chart_writes_the_usual_pull_policy(chart, tag, policy):
    assert f"imagePullPolicy: {policy}\n" in template(chart, {"image": {"tag": tag}}).stdout


@pytest.mark.parametrize("values", [{}, {"vip": "192.168.0.75", "metrics": True}])
def test_values_add_to_the_pod(chart, values):
    labels = {"team": "007"}
    annotations = {"example.com/note": 'a: "{{ b }}"\nc', "prometheus.io/scrape": "false"}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]}
    more = {
        "podLabels": labels | {"app.kubernetes.io/name": "the selector would not match"},
        "podAnnotations": annotations | {"kubevip.io/config-digest": "an edit would not restart the Pods"},
        "affinity": {"nodeAffinity": preferred},
        "podSecurityContext": {"supplementalGroups": [1000700000]},
    }
    usual = objects_of(template(chart, values).stdout)
    assert objects_of(template(chart, values | dict.fromkeys(more)).stdout) == usual  # as with --reuse-values
    (pod,) = (it["spec"]["template"] for it in usual.values() if it["kind"] == "DaemonSet")
    pod["metadata"]["labels"] |= labels
    pod["metadata"]["annotations"] |= annotations
    pod["spec"].setdefault("affinity", {"nodeAffinity": {}})["nodeAffinity"] |= preferred
    pod["spec"]["securityContext"] = more["podSecurityContext"]
    assert objects_of(template(chart, values | more).stdout) == usual


def test_required_affinity_stays_within_the_control_plane(chart):
    required = "requiredDuringSchedulingIgnoredDuringExecution"

    def list_terms(values):
        found = objects_of(template(chart, {"vip": "192.168.0.75", **values}).stdout)
        pod = found["DaemonSet", "kubevip-control-plane"]["spec"]["template"]["spec"]
        return pod["affinity"]["nodeAffinity"][required]["nodeSelectorTerms"]

    label = {"key": "edge", "operator": "Exists"}
    by_name = {"matchFields": [{"key": "metadata.name", "operator": "NotIn", "values": ["n3"]}]}
    affinity = {"nodeAffinity": {required: {"nodeSelectorTerms": [{"matchExpressions": [label]}, by_name]}}}
    own = list_terms({})
    with_label = [{"matchExpressions": [*it["matchExpressions"], label]} for it in own]
    assert list_terms({"affinity": affinity}) == [*with_label, *(it | by_name for it in own)]


@pytest.mark.parametrize(
    ("values", "warns"),
    [
        ("metrics=true", False),
        ("onlyServicePorts=false", True),
        ("onlyServicePorts=false,vip=192.168.0.75,existingPools=true", True),
        ("onlyServicePorts=false,vip=192.168.0.75", False),
        ("onlyServicePorts=false,config.sources.k8s.onlyServicePorts=true", False),
        ("onlyServicePorts=false,metallb=true", False),
    ],
)
def test_notes_warn_of_open_ports(chart, values, warns):
    command = helm_command(chart.parent, "install", "kubevip", chart, "--dry-run=client", "-o", "json", "--set", values)
    assert ("onlyServicePorts" in json.loads(subprocess.check_output(command))["info"]["notes"]) == warns


def configuration_of(chart, values):
    found = objects_of(template(chart, values).stdout).values()
    return next(it["data"]["config.yaml"] for it in found if "config.yaml" in it.get("data", ()))


@pytest.mark.parametrize(
    ("values", "is_filtered"),
    [
        ({}, True),
        ({"onlyServicePorts": None}, True),
        ({"onlyServicePorts": False}, False),
        ({"onlyServicePorts": False, "vip": "192.168.0.75", "existingPools": True}, False),
        ({"onlyServicePorts": False, "metallb": True}, True),  # what `--reuse-values` keeps of 0.7.0's chart
        ({"metallb": True, "config": {"sources": {"k8s": {"onlyServicePorts": False}}}}, False),
    ],
)
def test_chart_filters_ports_unless_it_is_told_not_to(chart, values, is_filtered):
    assert configuration_of(chart, values)["sources"]["k8s"]["onlyServicePorts"] is is_filtered


NUMBERS = {"heartbeat": "200ms", "promise": "2900ms"}


@pytest.mark.parametrize(
    ("timing", "written"), [("quick", "default"), ("default", "default"), ("steady", "steady"), (NUMBERS, NUMBERS)]
)
def test_chart_writes_a_timing_that_the_last_release_reads(chart, timing, written):
    raft = configuration_of(chart, {"config": {"elections": {"raft": {"timing": timing}}}})["elections"]["raft"]
    assert (raft["timing"], raft["port"]) == (written, 10001)


def test_other_values_reach_the_pod_and_its_configuration(chart):
    of_pod = {"nodeSelector": {"edge": "yes"}, "tolerations": [{"key": "a"}], "imagePullSecrets": [{"name": "b"}]}
    resources = {"limits": {"memory": "1Gi"}}
    config = {
        "elections": {"raft": {"timing": "relaxed"}},
        "sources": {"k8s": {"onlyAllocated": False, "drainWhen": ["excluded"]}},
    }
    values = {"pools": {"global": "10.0.0.1-10.0.0.9"}, "image": {"pullPolicy": "Always"}, "resources": resources}
    found = objects_of(template(chart, values | of_pod | {"config": config}).stdout)
    usual = objects_of(template(chart, {"pools": values["pools"]}).stdout)
    pod = usual["DaemonSet", "kubevip-services"]["spec"]["template"]["spec"]
    pod |= of_pod
    pod["containers"][0] |= {"resources": resources, "imagePullPolicy": "Always"}
    file = usual["ConfigMap", "kubevip-services"]["data"]["config.yaml"]
    file["elections"]["raft"]["timing"] = "relaxed"
    file["sources"]["k8s"] |= config["sources"]["k8s"]
    assert found == usual
    assert found["ConfigMap", "kubevip-pools"]["data"] == {"range-global": "10.0.0.1-10.0.0.9"}


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ({"pool": {"global": "10.0.0.0/29"}}, "pool"),
        ({"pools": {"global": "lan"}}, "global"),
        ({"pools": {"global": "10.0.0.0/29", "shop": "10.0.1.1-10.0.1.9"}}, "pools.shop"),
        *(({"pools": {"global": it}}, "global") for it in ("10.0.0.300/29", "10.0.0.0/47", "10.0.0.1-300.0.0.2")),
        ({"metallb": "false"}, "metallb"),
        ({"bgp": {"asn": 65001, "peers": [{"adress": "10.0.0.1", "asn": 65000}]}}, "address"),
        ({"vip": "api.example"}, "vip"),
        ({"bgp": {"asn": 65001}}, "peers"),
        ({"image": {"repository": "kubevip"}}, "repository"),  # a node would ask Docker Hub for it
    ],
)
def test_chart_refuses_a_wrong_value_by_name(chart, values, named):
    done = template(chart, values)
    assert (done.returncode, named in done.stderr) == (1, True), done.stderr


def test_chart_passes_lint_and_bears_the_version(chart):
    subprocess.run(helm_command(chart.parent, "lint", "--strict", chart), check=True, capture_output=True)
    with tarfile.open(chart) as archive:
        about, values, schema = (
            yaml.safe_load(archive.extractfile(f"kubevip/{it}"))
            for it in ("Chart.yaml", "values.yaml", "values.schema.json")
        )
    assert (about["version"], about["appVersion"]) == (__version__, __version__)
    assert schema["properties"].keys() - values.keys() == {"global", "enabled"}


def test_plain_manifests_are_what_their_first_line_prints(chart, capsys):
    files = sorted(chart.parent.glob("kubevip-*.yaml"))
    assert len(files) == 4
    for file in files:
        command, _, text = file.read_text().split("\n", 2)
        assert main(command.split()[2:]) == 0
        assert capsys.readouterr().out == text
