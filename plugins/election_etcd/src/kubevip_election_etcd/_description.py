"""Describes the election on this machine, for `kubevip check` and `kubevip plan`."""

from __future__ import annotations

from pathlib import Path

from kubevip import Description, Outlook, Place, Problem, Severity
from kubevip_election_etcd._config import EtcdConfig


def describe(config: EtcdConfig, outlook: Outlook) -> Description:
    """Name the endpoints and how long clients wait; warn of each missing file at its key."""
    urls = ", ".join(endpoint.url for endpoint in config.places)
    line = f"etcd at {urls} as {outlook.node_name}, keys below {config.prefix}; node lost {config.ttl + 1:g} s"
    files: dict[str, Path | None] = {
        "caFile": config.ca_file,
        "certFile": config.cert_file,
        "keyFile": config.key_file,
        "passwordFile": config.password_file,
    }
    problems = [_problem(key, f"{path} is not there") for key, path in files.items() if path and not path.exists()]
    if not config.places[0].is_secure and any(it.host not in _OWN for it in config.places):
        problems.append(_problem("endpoints", "without https anybody on the network can take every group"))
    return Description(
        lines=(line,),
        firewall=tuple(
            f"out {endpoint.port}/tcp to {endpoint.host}" for endpoint in config.places if endpoint.host not in _OWN
        ),
        problems=tuple(problems),
    )


_OWN = ("localhost", "127.0.0.1", "::1")


def _problem(key: str, message: str) -> Problem:
    return Problem(place=Place(file="", path=(key,)), message=message, severity=Severity.WARNING)
