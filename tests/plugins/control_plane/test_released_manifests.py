"""The objects that earlier releases of `kubevip manifest` printed keep their meaning.

`released/` has them by the day in December 2026, and by their options: `--services`, alone and with `--election raft`,
with `--local-policy --pool default=192.168.0.200/29`, and with `--vip 192.168.0.75 --members n1=192.168.0.70`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from kubevip import Kind
from kubevip._config.resolve import resolve
from kubevip._plugins.registry import PluginRegistry
from kubevip_source_file._reading import read_configuration

RELEASED = Path(__file__).with_name("released")
SERVICES = "kube-system/plndr-svcs-lock"


def read(name: str) -> dict[tuple[str, str], Any]:
    objects = yaml.safe_load_all((RELEASED / f"{name}.yaml").read_text())
    return {(it["kind"], it["metadata"]["name"]): it for it in objects}


@pytest.mark.parametrize("name", sorted(path.stem for path in RELEASED.iterdir()))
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
