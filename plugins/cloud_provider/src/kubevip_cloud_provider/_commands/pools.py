"""Runs `kubevip pools`, which shows the address pools of a cluster and the Services that have their addresses.

The command asks the API server, not the daemon, so it works wherever there is a kubeconfig. A `Claim` is what one
Service asks for.
"""

from __future__ import annotations

import json
import logging
import sys
from random import Random
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after, run, sleep
from attrs import evolve

from kubevip.errors import KubevipError
from kubevip.status import aligned
from kubevip_cloud_provider._allocation.allocator import Allocator
from kubevip_cloud_provider._allocation.claim import show_addresses
from kubevip_cloud_provider._allocation.overview import Overview, overview
from kubevip_cloud_provider._cluster.kubeconfig import add_kubeconfig_options, find_kubeconfig
from kubevip_cloud_provider._cluster.view import View
from kubevip_cloud_provider._config import CloudProviderConfig
from kubevip_k8s import ApiError, open_api
from kubevip_k8s.pools import CONFIG_MAPS, NAMESPACE

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterator

    from kubevip_cloud_provider._allocation.claim import Claim
    from kubevip_cloud_provider._allocation.overview import Use
    from kubevip_k8s.pools import Pool

ANSWER_SECONDS = 30.0


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the options."""
    parser.add_argument(
        "--json",
        action="store_true",
        help=(
            "print JSON with the keys pools, outside (addresses that are in no pool), others (addresses that nodes "
            "or other Services use), waiting, changes, problems and differences"
        ),
    )
    add_kubeconfig_options(parser)
    parser.add_argument(
        "--namespace",
        metavar="NAME",
        default=NAMESPACE,
        help="the namespace of the ConfigMaps that define the pools (default: kube-system)",
    )
    parser.add_argument(
        "--configmap",
        metavar="NAME",
        action="append",
        help="a ConfigMap that defines pools; may be repeated (default: kubevip-pools, plndr, kubevip)",
    )
    parser.add_argument(
        "--metallb",
        metavar="NAMESPACE",
        nargs="?",
        const="metallb-system",
        help="also read MetalLB's objects in NAMESPACE, or in metallb-system if you name no namespace",
    )


def run_pools(args: argparse.Namespace) -> int:
    """Show the pools."""
    logging.getLogger("kubevip").addHandler(logging.NullHandler())  # a failure is printed once, below
    try:
        config = CloudProviderConfig(
            namespace=args.namespace,
            config_maps=tuple(args.configmap or CONFIG_MAPS),
            metallb=args.metallb,
            entries=False,
            context=args.context,
        )
        found = run(_fetch_overview, evolve(config, kubeconfig=find_kubeconfig(args)))
    except (KubevipError, ValueError) as error:
        print(f"kubevip pools: {error}", file=sys.stderr)
        return 1
    if args.json:
        print(json.dumps(as_json(found), indent=2))
    else:
        print("\n".join(as_lines(found, config.pool_names)))
    return 0


async def _fetch_overview(config: CloudProviderConfig) -> Overview:
    allocator = Allocator()
    is_loaded = False
    problem = ""
    async with open_api(config.access) as api, create_task_group() as tg:
        view = View(api, config, allocator, Random())
        tg.start_soon(view.run)
        with move_on_after(ANSWER_SECONDS):
            while not view.is_loaded and not view.problem:
                await sleep(0.01)
        is_loaded = view.is_loaded
        problem = view.problem
        tg.cancel_scope.cancel()
    if not is_loaded:
        raise ApiError(problem or f"the API server has not answered for {ANSWER_SECONDS:g} s")
    return overview(allocator)


def as_json(found: Overview) -> dict[str, object]:
    """Return the overview as `kubevip pools --json` prints it."""
    return {
        "pools": [
            {
                "key": it.pool.key,
                "namespace": it.pool.namespace,
                "ranges": [str(each) for each in it.pool.usable],
                "size": it.size,
                "used": it.taken,
                "services": [_use(use) for use in it.uses],
            }
            for it in found.pools
        ],
        "outside": [_use(use) for use in found.outside],
        "others": [{"address": str(address), "user": user} for address, user in found.others],
        "waiting": [{"service": claim.name, "reason": why} for claim, why in found.waiting],
        "changes": [
            {
                "service": it.claim.name,
                "from": [str(address) for address in it.claim.current],
                "to": [str(address) for address in it.addresses],
                "reason": it.reason,
            }
            for it in found.changes
        ],
        "problems": list(found.problems),
        "differences": list(found.differences),
    }


def _use(use: Use) -> dict[str, object]:
    return {"address": str(use.address), "service": use.claim.name, "ports": _ports(use.claim)}


def _ports(claim: Claim) -> list[str]:
    return [f"{number}/{protocol}" for protocol, number in claim.ports]


def as_lines(found: Overview, config_maps: str) -> Iterator[str]:
    """Yield the overview as lines for people; `config_maps` names the ConfigMaps of the pools."""
    if found.pools:
        pools = [(it.pool.key, str(it.taken), _size(it.size), _ranges(it.pool)) for it in found.pools]
        yield from aligned([("POOL", "USED", "OF", "ADDRESSES"), *pools])
    else:
        yield f"There are no pools: add cidr-global, or cidr-NAMESPACE, to the ConfigMap {config_maps}."
        yield "If kubevip is installed in another namespace, pass --namespace. For MetalLB's pools, pass --metallb."
    uses = [(it.pool.key, use) for it in found.pools for use in it.uses]
    uses += [("outside", use) for use in found.outside]
    if uses:
        yield ""
        services = [(str(use.address), use.claim.name, key, ", ".join(_ports(use.claim))) for key, use in uses]
        yield from aligned([("ADDRESS", "SERVICE", "POOL", "PORTS"), *services])
    if found.others:
        yield ""
        yield from aligned([("ADDRESS", "IN USE BY"), *((str(address), user) for address, user in found.others)])
    if found.waiting:
        yield ""
        yield from aligned([("WAITING", "REASON"), *((claim.name, why) for claim, why in found.waiting)])
    if found.changes:
        yield ""
        changes = [
            (it.claim.name, show_addresses(it.claim.current), show_addresses(it.addresses) or "none", it.reason)
            for it in found.changes
        ]
        yield from aligned([("WOULD CHANGE", "FROM", "TO", "REASON"), *changes])
    elif inherited := {use.claim.key for _, use in uses if use.claim.inherited}:
        yield ""
        yield f"Services with an address of another load balancer: {len(inherited)}. Each keeps its address."
    if found.problems:
        yield ""
        yield from found.problems
    if found.differences:
        yield ""
        yield from (f"unlike MetalLB: {it}" for it in found.differences)


def _ranges(pool: Pool) -> str:
    return ", ".join(map(str, pool.usable)) or "none"


def _size(size: int) -> str:
    """Format the size of a pool; a large one, as of IPv6, as a power of two."""
    return f"2^{size.bit_length() - 1}" if size >= 2**24 and size.bit_count() == 1 else str(size)
