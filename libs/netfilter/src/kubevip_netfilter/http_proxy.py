"""Chooses the HTTP proxy for a server from the environment, for the clients of Kubernetes and of the clouds."""

from __future__ import annotations

from ipaddress import ip_address, ip_network
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from collections.abc import Mapping

_DEFAULT_PORTS = {"http": 80, "https": 443}


def proxy_for(server: str, environment: Mapping[str, str]) -> str | None:
    """Return the proxy's URL that HTTPS_PROXY or HTTP_PROXY name for `server`, unless NO_PROXY excepts it.

    Read as Go's programs read it (golang.org/x/net/http/httpproxy): this machine is never reached by a proxy, NO_PROXY
    may name networks, and a name in it stands for its subdomains, too.
    """
    address = urlsplit(server)
    host = (address.hostname or "").rstrip(".")
    proxy = _variable(environment, f"{address.scheme}_proxy")
    if not proxy or is_this_machine(server):
        return None
    exceptions = [word.strip().lower() for word in _variable(environment, "no_proxy").split(",") if word.strip()]
    if any(_matches_no_proxy(word, host, address.port or _DEFAULT_PORTS.get(address.scheme)) for word in exceptions):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"


def _variable(environment: Mapping[str, str], name: str) -> str:
    return environment.get(name) or environment.get(name.upper()) or ""


def is_this_machine(url: str) -> bool:
    """Return whether a URL names a loopback address, or localhost."""
    host = (urlsplit(url).hostname or "").rstrip(".")
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost" or host.endswith(".localhost")


def _matches_no_proxy(word: str, host: str, port: int | None) -> bool:
    """Return whether an entry of NO_PROXY matches `host` and `port`."""
    if word == "*":
        return True
    try:
        return ip_address(host) in ip_network(word, strict=False)
    except ValueError:
        pass
    name, _, wanted_port = word.rpartition(":") if word.count(":") == 1 else (word, "", "")
    if wanted_port and wanted_port != str(port):
        return False
    name = name.removeprefix("*")
    return host.endswith(name) if name.startswith(".") else host == name or host.endswith("." + name)
