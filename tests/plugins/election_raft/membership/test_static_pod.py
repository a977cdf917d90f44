"""A static Pod gives up its vote only if its own manifest was singled out for removal."""

import pytest
from anyio import create_task_group
from tests.support.waiting import until

from kubevip_election_raft._machine import static_pod
from kubevip_election_raft._machine.static_pod import StaticPod

OWN = "kubevip.yaml"
KUBEADM = ["etcd.yaml", "kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml"]


@pytest.mark.parametrize(
    ("present", "moved", "is_removed"),
    [
        ([OWN, *KUBEADM], [], False),
        ([OWN, *KUBEADM], [OWN], True),
        ([OWN, *KUBEADM], [OWN, *KUBEADM], False),
        ([OWN, *KUBEADM], [OWN, *KUBEADM[:2]], False),
        ([OWN, *KUBEADM, "old.yaml"], [OWN, "old.yaml"], True),
        ([OWN, "etcd.yaml", ".kubelet-keep", "README"], [OWN, "etcd.yaml"], False),
        ([OWN], [OWN], True),
        (KUBEADM, [], False),
    ],
)
def test_pod_is_removed_only_if_the_others_stay(tmp_path, present, moved, is_removed):
    for name in present:
        (tmp_path / name).touch()
    pod = StaticPod(tmp_path / OWN)
    for name in moved:
        (tmp_path / name).unlink()
    assert pod.is_removed() == is_removed


@pytest.mark.anyio
async def test_pod_notices_manifests_that_come_after_its_start(tmp_path, monkeypatch):
    monkeypatch.setattr(static_pod, "POLL_SECONDS", 0.001)
    (tmp_path / OWN).touch()
    pod = StaticPod(tmp_path / OWN)
    (tmp_path / "etcd.yaml").touch()
    async with create_task_group() as tg:
        tg.start_soon(pod.run)
        await until(lambda: pod._others)
        tg.cancel_scope.cancel()
    for path in tmp_path.iterdir():
        path.unlink()
    assert not pod.is_removed()


@pytest.mark.parametrize("other", ["other.yaml", *KUBEADM])
def test_pod_remembers_only_the_control_plane_for_long(tmp_path, other):
    for name in (OWN, other):
        (tmp_path / name).touch()
    pod = StaticPod(tmp_path / OWN)
    for path in tmp_path.iterdir():
        path.unlink()
    for _ in range(static_pod.REMEMBERED_POLLS):
        assert not pod.is_removed()
        pod.poll()
    assert pod.is_removed() == (other not in KUBEADM)
