"""Measures the CPU time and the memory that the plugin `acme` adds to an idle node, for several numbers of names.

`make bench-certificates`, or python benchmarks/certificates.py [--json FILE] [--rounds N] [--names N...]. Needs root,
and takes two minutes for each number of names and round.

Two clusters of three nodes come from `kubevip init`, `join` and `apply`. Both serve the same certificates with an HTTPS
listener, but only one has the plugin and its agent. They run at the same time, because the difference between them is
smaller than that between two runs. There is no CA: one node gets certificates that are not due for renewal, and its
agent copies them to the others. Memory is counted as in `idle.py`.
"""

from __future__ import annotations

import json
import socket
import ssl
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import anyio
from attrs import evolve
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from idle import NODES_BY_ROLE, SETTLE_SECONDS, UNITS, measure_nodes
from report import Row, argument_parser, publish, row

from kubevip.errors import KubevipError
from kubevip_acme._config import AcmeConfig
from kubevip_acme._records import Record
from kubevip_acme._store import Store
from kubevip_lab._network import sandbox
from kubevip_lab._network.lab import VIP, Lab, Plan, open_lab, plan
from kubevip_lab._network.network import Network
from kubevip_lab._subjects.joined import JoinedSetup, prepare_joined
from kubevip_lab._subjects.kubevip import Kubevip

SECONDS = 60
TIMING = "steady"  # that of `kubevip init`
LIFETIME = timedelta(days=90)
#: About the size of a key with a public CA's chain.
PEM_BYTES = 4000
#: Nothing listens there, in the network namespace of a node.
DIRECTORY = "https://127.0.0.1:14000/dir"

BALANCER = {
    "name": "sites",
    "type": "http",
    "port": 443,
    "bindTo": ["web"],
    "http": {"tls": {"automaticCertificates": True}, "routes": [{"path": "/", "answer": {"status": 200}}]},
}

FORK = get_context("fork")
BOTH_CLUSTERS = FORK.Barrier(2, timeout=300)


def make_record(name: str) -> Record:
    """Return a record with a self-signed certificate, which is repeated until it is as long as a chain."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now = datetime.now(UTC).replace(microsecond=0)
    builder = x509.CertificateBuilder(subject, subject, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now).not_valid_after(now + LIFETIME)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(name)]), critical=False)
    certificate = builder.sign(key, SHA256()).public_bytes(Encoding.PEM)
    key_pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    pem = certificate * (PEM_BYTES // len(certificate)) + key_pem
    return Record(DIRECTORY, name, pem.decode(), now.timestamp(), (now + LIFETIME).timestamp())


async def save_records(records: Sequence[Record], state_dir: Path) -> None:
    config = AcmeConfig(names=tuple(it.name for it in records), accept_terms=True, directory=DIRECTORY)
    store = Store(state_dir, config, time.time)  # noqa: TID251 -- certificates have wall-clock times
    await store.merge(records)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(store.run)
        await store.wait_for_disk()
        tasks.cancel_scope.cancel()


def prepare(network: Network, layout: Plan, directory: Path, records: Sequence[Record], has_plugin: bool) -> Kubevip:
    subject = prepare_joined(network, layout, directory, TIMING, more_plugins=("acme",) if has_plugin else ())
    setup = subject.setup
    assert isinstance(setup, JoinedSetup)
    for node in ("n1",) if has_plugin else layout.nodes:
        anyio.run(save_records, records, subject.state[node])
    lines = [f"- {json.dumps(BALANCER)}"]
    if has_plugin:
        agent = {"group": "web", "acceptTerms": True, "directory": DIRECTORY, "names": [it.name for it in records]}
        lines.append(f"agents: {json.dumps({'acme': agent})}")
    draft = setup.write_draft(evolve(layout, more_balancers=tuple(lines)), "n1")
    setup.run(network.hosts["n1"], "apply", str(draft))
    return subject


def check_certificates(lab: Lab, directory: Path, records: Sequence[Record]) -> None:
    """Raise an error unless each node has all certificates, and a client gets the last one."""
    for node in lab.nodes:
        if len(list((directory / node).glob("automatic-certificates/*.pem"))) != len(records):
            raise KubevipError(f"{node} lacks certificates")
    context = ssl.create_default_context(cadata=records[-1].pem)
    with lab.client.entered(), socket.create_connection((str(VIP), 443), 5) as plain:
        context.wrap_socket(plain, server_hostname=records[-1].name).close()


def measure(records: Sequence[Record], has_plugin: bool) -> dict[str, float]:
    """Return the figures of the average node of each role, by case."""
    with TemporaryDirectory() as directory:
        make_subject = partial(prepare, directory=Path(directory), records=records, has_plugin=has_plugin)
        with open_lab(plan(), make_subject) as lab:
            time.sleep(2 * SETTLE_SECONDS)  # noqa: TID251 -- there is no event loop here
            BOTH_CLUSTERS.wait()
            figures = measure_nodes(lab, TIMING, SECONDS)
            BOTH_CLUSTERS.wait()
            check_certificates(lab, Path(directory), records)
    return figures


def measure_in_sandbox(records: Sequence[Record], has_plugin: bool) -> dict[str, float]:
    return sandbox.call(partial(measure, records, has_plugin))


def measure_both(records: Sequence[Record]) -> Sequence[Mapping[str, float]]:
    """Return the figures without the plugin, and those with it."""
    with ProcessPoolExecutor(2, FORK) as pool:
        return list(pool.map(partial(measure_in_sandbox, records), (False, True)))


def run(count: int, rounds: int) -> Sequence[Row]:
    records = [make_record(f"site{number}.example.org") for number in range(count)]
    measured = [measure_both(records) for _ in range(rounds)]
    rows: list[Row] = []
    for figure, unit in [(f"{role}: {name}", UNITS[name]) for name in ("CPU", "memory") for role in NODES_BY_ROLE]:
        case = f"{count} names, {figure}"
        pairs = [(without[figure], with_plugin[figure]) for without, with_plugin in measured]
        rows.append(row(case, [without for without, _ in pairs], unit, subject="without"))
        found = row(case, [with_plugin for _, with_plugin in pairs], unit, subject="with acme", peer="without")
        rows.append(evolve(found, ratio=median(with_plugin / without for without, with_plugin in pairs)))
        rows.append(row(case, [with_plugin - without for without, with_plugin in pairs], unit, subject="added"))
    return rows


if __name__ == "__main__":
    parser = argument_parser(__doc__, rounds=5)
    parser.add_argument("--names", type=int, nargs="+", default=[2, 100, 1000], metavar="N")
    options = parser.parse_args()
    publish([it for count in options.names for it in run(count, options.rounds)], options.json)
