"""`kubevip import` of the configuration of MetalLB before 0.13."""

import pytest
import yaml
from tests.support.k8s.metallb import OLD_FORMAT

from kubevip.errors import ConfigError
from kubevip_import._command import run_import
from kubevip_k8s.pools import read_pools

CONFIG_MAP = {"kind": "ConfigMap", "metadata": {"name": "config"}, "data": {"config": OLD_FORMAT}}


def run(tmp_path, text):
    (tmp_path / "old.yaml").write_text(text)
    return run_import([str(tmp_path / "old.yaml")])


@pytest.mark.parametrize(
    "text",
    [
        OLD_FORMAT,
        "kind: Namespace\n---\n" + yaml.dump(CONFIG_MAP),
        yaml.dump({"configInline": yaml.safe_load(OLD_FORMAT)}),
    ],
    ids=["plain", "ConfigMap", "values"],
)
def test_objects_mean_the_same_as_the_old_format(text, tmp_path, capsys):
    assert run(tmp_path, text) == 0
    objects = list(yaml.safe_load_all(capsys.readouterr().out))
    assert {it["metadata"]["namespace"] for it in objects} == {"metallb-system"}
    assert read_pools(metallb=objects) == read_pools(metallb=[CONFIG_MAP])
    assert len(objects) == 8


def test_import_names_a_lost_key(tmp_path, capsys):
    assert run(tmp_path, OLD_FORMAT.replace("auto-assign", "autoassign")) == 1
    assert capsys.readouterr().err == "lost: address-pools[1].autoassign: MetalLB has no such key\n"


@pytest.mark.parametrize("text", ["address-pools: [", "x: {address-pools: []}", "address-pools: &a [*a]"])
def test_import_refuses_a_damaged_file(text, tmp_path):
    with pytest.raises(ConfigError, match=r"old\.yaml"):
        run(tmp_path, text)
