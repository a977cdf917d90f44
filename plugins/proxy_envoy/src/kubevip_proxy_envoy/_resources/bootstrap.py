"""Builds the configuration that Envoy reads at start. It names the admin socket, and the files that Envoy watches."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path

    from kubevip_proxy_envoy._resources.names import Resource

#: Each site's filter chain compiles its own regular expressions, and a long one takes less memory than many short ones.
_RUNTIME = {"re2.max_program_size.error_level": 1000}


def bootstrap(directory: Path, node: str) -> Resource:
    """Return the bootstrap configuration of an Envoy whose admin socket and resource files are in `directory`."""

    def watched(name: str) -> Resource:
        return {"path_config_source": {"path": str(directory / name)}, "resource_api_version": "V3"}

    return {
        "node": {"id": node, "cluster": "kubevip"},
        "admin": {"address": {"pipe": {"path": str(directory / "admin.sock"), "mode": 0o600}}},
        "layered_runtime": {"layers": [{"name": "kubevip", "static_layer": _RUNTIME}]},
        "dynamic_resources": {
            "lds_config": watched("listeners.json"),
            "cds_config": watched("clusters.json"),
        },
    }
