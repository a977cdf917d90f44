"""Opens the election, and puts its parts together."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random

from anyio import create_task_group, move_on_after

from kubevip import Host
from kubevip_election_etcd._client.credentials import Credentials
from kubevip_election_etcd._config import EtcdConfig
from kubevip_election_etcd._driver.election import EtcdElection
from kubevip_election_etcd._driver.link import Link
from kubevip_election_etcd._will.last_will import LastWill

#: How long the lease may take to be revoked in the end, when nothing hangs on it any more.
REVOKE_SECONDS = 1.0

#: By state folder, node and prefix, the last terms that this process reported: one that is opened again must not repeat
#: them, whatever has become of etcd.
_last_terms: dict[tuple[Path, str, str], dict[str, int]] = {}


def credentials_of(config: EtcdConfig) -> Credentials:
    """Return the credentials that the configuration names."""
    return Credentials(
        ca_file=config.ca_file,
        cert_file=config.cert_file,
        key_file=config.key_file,
        username=config.username or "",
        password_file=config.password_file,
    )


@asynccontextmanager
async def open_instance(config: EtcdConfig, host: Host) -> AsyncGenerator[EtcdElection]:
    """Run the election while the body runs. Nothing is asked of etcd before somebody stands."""
    timing, endpoints, credentials = config.timing, config.places, credentials_of(config)
    will = LastWill(host.will, endpoints, credentials)
    election = EtcdElection(
        Link(endpoints, credentials, timing.renew_seconds, Random(host.rng.getrandbits(64))),
        timing,
        config.keys,
        node=host.node_name,
        last_terms=_last_terms.setdefault((host.state_dir, host.node_name, config.prefix), {}),
        update_will=will.set,
        drained=host.drained_backends,
    )
    with will.kept():
        async with create_task_group() as tg:
            tg.start_soon(election.run)
            try:
                yield election
            finally:
                tg.cancel_scope.cancel()
        with move_on_after(REVOKE_SECONDS, shield=True):
            await election.revoke()
