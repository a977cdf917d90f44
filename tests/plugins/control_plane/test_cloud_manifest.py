"""The manifests for the options `--cloud...` of `kubevip manifest`."""

import pytest
from tests.plugins.control_plane.manifests import SERVICES, manifest, resolved

from kubevip import Kind

POD = "pod --vip 192.0.2.100"
HETZNER = "--cloud hetzner --cloud-credentials-file /etc/hetzner-token"


@pytest.mark.parametrize("cloud", [HETZNER, "--cloud aws --cloud-region eu-west-1", "--cloud probe"])
@pytest.mark.parametrize("line", [SERVICES, POD, f"{SERVICES} --vip 192.0.2.100 --election k8s"])
def test_cloud_moves_all_addresses(line, cloud):
    found = resolved(f"{line} {cloud}")
    assert {(vip.announcers, vip.is_routed) for vip in found.vips} == {(("address", "cloud"), True)}
    assert found.instance(Kind.ANNOUNCER, "cloud").provider.name == cloud.split()[1]


@pytest.mark.parametrize(
    ("line", "key", "source", "name"),
    [
        (f"{POD} {HETZNER}", "token_file", {"hostPath": {"path": "/etc/hetzner-token", "type": "File"}}, ""),
        (f"{SERVICES} --cloud hetzner --cloud-secret s", "token_file", {"secret": {"secretName": "s"}}, "/token"),
        (
            f"{SERVICES} --cloud aws --cloud-region eu-west-1 --cloud-secret s",
            "credentials_file",
            {"secret": {"secretName": "s"}},
            "/credentials",
        ),
    ],
)
def test_pod_mounts_the_credentials_where_it_reads_them(line, key, source, name):
    (workload,) = (made for made in manifest(line) if made["kind"] in ("Pod", "DaemonSet"))
    spec = workload["spec"].get("template", workload)["spec"]
    (mount,) = (mount for mount in spec["containers"][0]["volumeMounts"] if mount["name"] == "cloud")
    assert {"name": "cloud", **source} in spec["volumes"]
    assert str(getattr(resolved(line).instance(Kind.ANNOUNCER, "cloud").config, key)) == mount["mountPath"] + name


@pytest.mark.parametrize(
    ("line", "message"),
    [
        (f"{POD} --cloud hetzner", "API token with --cloud-credentials-file"),
        (f"{POD} --cloud aws", "also name the region"),
        (f"{POD} --cloud aws --cloud-region Frankfurt", "expected a region"),
        (f"{POD} {HETZNER} --cloud-region eu-west-1", "together with --cloud aws"),
        (f"{SERVICES} --cloud-secret s", "together with --cloud hetzner"),
        (f"{SERVICES} {HETZNER} --cloud-secret s", "not both"),
        (f"{SERVICES} --cloud probe --bgp-as 1 --bgp-peer 192.0.2.1=2", "without --bgp-as"),
        ("pod --cloud probe", "together with --vip or --services"),
    ],
)
def test_wrong_cloud_option_is_refused(line, message):
    with pytest.raises(ValueError, match=message):
        manifest(line)
