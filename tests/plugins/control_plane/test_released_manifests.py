"""The objects that earlier releases of `kubevip manifest` printed keep their meaning.

`released/` has them by the day in December 2026, and by their options: `--services`, alone and with `--election raft`,
with `--local-policy --pool default=192.168.0.200/29`, and with `--vip 192.168.0.75 --members n1=192.168.0.70`.
`last-pool.yaml` is from the last release, with
`--services --pool default=192.168.0.200/29 --only-service-ports --timing default`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from kubevip import Kind
from kubevip._plugins.registry import PluginRegistry
from kubevip_daemon._cli.main import main
from kubevip_daemon._config.resolve import resolve
from kubevip_source_file._reading import read_configuration

RELEASED = Path(__file__).with_name("released")
SERVICES = "kube-system/plndr-svcs-lock"


def read(name: str) -> dict[tuple[str, str], Any]:
    objects = yaml.safe_load_all((RELEASED / f"{name}.yaml").read_text())
    return {(it["kind"], it["metadata"]["name"]): it for it in objects}


@pytest.mark.parametrize("name", sorted(path.stem for path in RELEASED.glob("[0-9]*")))
def test_released_daemonset_elects_as_it_did(name: str) -> None:
    (text,) = (it["data"]["config.yaml"] for it in read(name).values() if "config.yaml" in it.get("data", ()))
    desired, warnings = read_configuration(text.encode(), "config.yaml", {})
    found = resolve((desired,), PluginRegistry.load(None))
    assert (warnings, found.problems) == ((), ())
    (source,) = found.of_kind(Kind.SOURCE)
    by_raft = name.endswith("raft")
    assert source.config.election == ("raft" if by_raft else None)
    assert source.config.own_lease == SERVICES
    assert source.config.former_lease is None


def configuration_keys(objects):
    """Return the path of each key in the configuration that these objects carry."""

    def paths(value):
        items = value.items() if isinstance(value, dict) else ()
        return {(key, *rest) for key, inner in items for rest in {(), *paths(inner)}}

    (text,) = (it["data"]["config.yaml"] for it in objects if "config.yaml" in it.get("data", ()))
    return paths(yaml.safe_load(text))


def test_last_release_knows_every_key_of_the_config_map(capsys):
    """`kubectl rollout undo` starts the last release with today's ConfigMap, and a release refuses unknown keys."""
    assert main(["manifest", "daemonset", "--services", "--pool", "default=192.168.0.200/29"]) == 0
    today = configuration_keys(yaml.safe_load_all(capsys.readouterr().out))
    assert ("sources", "k8s", "mode") in today
    assert today - configuration_keys(read("last-pool").values()) == set()
