"""A source that follows a ConfigMap in a fake cluster."""

from __future__ import annotations

import json
from typing import Any

from tests.support.k8s.source import following

from kubevip_k8s import CONFIG_MAPS
from kubevip_k8s.testing import FakeCluster
from kubevip_source_k8s._config import Mode

WEB = {"vip": "192.168.0.80", "port": 80, "type": "TCP", "uid": "u1", "serviceName": "web"}


def put(cluster: FakeCluster, *entries: dict[str, Any], written: str | None = None) -> None:
    text = json.dumps({"services": list(entries)}) if written is None else written
    cluster.put(
        CONFIG_MAPS,
        {"metadata": {"namespace": "shop", "name": "plndr"}, "data": {"plndr-services": text}},
    )


def follow(cluster: FakeCluster, **config: Any) -> Any:
    return following(cluster, mode=Mode.CONFIG_MAP, namespaces=("shop",), **config)
