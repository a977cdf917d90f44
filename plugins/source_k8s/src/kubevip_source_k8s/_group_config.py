"""Configuration of the agent `k8s-group`."""

from __future__ import annotations

import re
from pathlib import Path

from attrs import field, frozen

from kubevip_k8s.options import LABEL, SUBDOMAIN, ApiOptions

_SECRET = re.compile(rf"{LABEL}/{SUBDOMAIN}")


def _check_secret(_: object, __: object, name: str) -> None:
    if not _SECRET.fullmatch(name):
        raise ValueError(f'expected "NAMESPACE/NAME", such as kube-system/kubevip-services, got "{name[:80]}"')


def _check_path(_: object, __: object, path: Path) -> None:
    if not path.is_absolute():
        raise ValueError(f"expected an absolute path, got {path}")


@frozen(kw_only=True)
class K8sGroupConfig(ApiOptions):
    """How the nodes of a cluster find one another, to elect among themselves."""

    secret: str = field(default="kube-system/kubevip-services", validator=_check_secret)
    """NAMESPACE/NAME of the Secret with the key of the group, and the name of the node that founds it. The first node
    fills it."""
    file: Path = field(default=Path("/var/lib/kubevip/group.json"), validator=_check_path)
    """The file that the election reads: its `groupFile`. The key is kept beside it."""

    @property
    def namespace(self) -> str:
        """The namespace of the Secret."""
        return self.secret.partition("/")[0]

    @property
    def name(self) -> str:
        """The name of the Secret."""
        return self.secret.partition("/")[2]
