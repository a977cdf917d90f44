"""Opens the proxies that need no network namespace."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from attrs import frozen

from kubevip.abc import Proxy, ProxyProvider
from kubevip.testing import make_host
from kubevip_proxy_envoy._config import EnvoyConfig
from kubevip_proxy_envoy.plugin import ENVOY
from kubevip_proxy_http._config import HttpConfig
from kubevip_proxy_http.plugin import HTTP
from kubevip_proxy_tcp._config import TcpConfig
from kubevip_proxy_tcp.plugin import TCP


@frozen(kw_only=True)
class Rig:
    """A proxy and a protocol that it serves."""

    name: str
    protocol: str
    open: Callable[[Path], AbstractAsyncContextManager[Proxy]]


def _open(provider: ProxyProvider, config: object, state_dir: Path) -> AbstractAsyncContextManager[Proxy]:
    return provider.open(config, make_host(state_dir))


RIGS = [
    Rig(
        name=f"{provider.name}-{workers}",
        protocol=provider.name,
        open=partial(_open, provider, config(workers=workers)),
    )
    for provider, config in ((TCP, TcpConfig), (HTTP, HttpConfig))
    for workers in (1, 2)
]
if find_spec("envoy") is not None:  # there is one for x86_64 and aarch64
    RIGS.append(Rig(name="envoy", protocol="http", open=partial(_open, ENVOY, EnvoyConfig())))
