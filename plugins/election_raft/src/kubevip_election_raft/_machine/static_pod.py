"""Tells the removal of a control plane node from an ordinary stop, by the directory of the kubelet's static Pods.

An operator who removes a node deletes only kubevip's manifest. An operator who renews certificates or restores etcd
moves the other manifests away too, and later puts them all back. That node has to keep its vote.
"""

from __future__ import annotations

import os
from pathlib import Path

from anyio import sleep, to_thread

#: The interval at which the directory is read. kubeadm writes its manifests after kubevip has started.
POLL_SECONDS = 5.0

#: A manifest that has been gone for this many readings (ten minutes) was not moved away together with kubevip's.
REMEMBERED_POLLS = 120

#: These manifests are never forgotten, because a restore of etcd can take hours.
CONTROL_PLANE = frozenset({"etcd.yaml", "kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"})


class StaticPod:
    """Watches kubevip's own `manifest` and the manifests beside it."""

    def __init__(self, manifest: Path) -> None:
        self._manifest = manifest
        self._existed = os.path.exists(manifest)
        self._others = dict.fromkeys(self._list_others(), REMEMBERED_POLLS)  # each with its remaining readings

    async def run(self) -> None:
        """Note new manifests, until cancelled."""
        while True:
            await sleep(POLL_SECONDS)
            await to_thread.run_sync(self.poll)

    def poll(self) -> None:
        """Read the directory once. May block."""
        remembered = {name: polls - 1 for name, polls in self._others.items() if polls > 1 or name in CONTROL_PLANE}
        self._others = remembered | dict.fromkeys(self._list_others(), REMEMBERED_POLLS)

    def is_removed(self) -> bool:
        """Return whether kubevip's manifest is gone, while most of the others, if there were any, are still there."""
        if not self._existed or os.path.exists(self._manifest):
            return False
        return not self._others or len(self._list_others()) > len(self._others) / 2

    def _list_others(self) -> set[str]:
        try:
            names = os.listdir(self._manifest.parent)
        except OSError:
            return set()
        manifests = {name for name in names if name.endswith((".yaml", ".yml", ".json")) and not name.startswith(".")}
        return manifests - {self._manifest.name}
