"""Starts and stops the announcer "address", the plugin that assigns virtual IPs to network interfaces.

An instance is one kubevip daemon on a machine, named by `--instance`. `open_instance` locks the instance's name,
removes the addresses that a crashed process left behind, installs the fence, and starts the tasks. After an upgrade
without downtime, it adopts the addresses and the fence of the previous process instead. `cleanup` serves `kubevip
cleanup`.
"""

from __future__ import annotations

import errno
import logging
import socket
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from anyio import CancelScope, create_task_group, to_thread, wait_readable

from kubevip.errors import AnnounceError
from kubevip_announce_arp._address.announcer import ADOPTION_SECONDS, AddressAnnouncer
from kubevip_announce_arp._address.assigning import records, will
from kubevip_announce_arp._address.assigning.addresses import AddressSocket, Placement
from kubevip_announce_arp._address.assigning.kernel import UNLABELLED_KEY, Kernel
from kubevip_announce_arp._address.assigning.owned import OwnedAddresses
from kubevip_announce_arp._address.assigning.reconciler import AddressReconciler
from kubevip_announce_arp._address.conflict_probe import ConflictProbe
from kubevip_announce_arp._address.fence.fence import Fence, FenceError
from kubevip_announce_arp._address.fence.kernels import ARP_OPTION, InetWriter, find_missing_option
from kubevip_announce_arp._address.fence.layouts import PLACES_KEYS
from kubevip_announce_arp._address.fence.orders import Orders
from kubevip_announce_arp._address.fence.tables import FAMILIES, key_of, table_name
from kubevip_announce_arp._address.leftovers import fenced_before, remove_leftovers
from kubevip_announce_arp._address.local_conflicts import other_instances
from kubevip_announce_arp._address.lost import LostAddresses
from kubevip_announce_arp._address.parked import is_parked
from kubevip_announce_arp._address.watch.network_watch import NetworkWatch
from kubevip_announce_arp._capabilities import CAP_NET_RAW, find_missing
from kubevip_announce_arp._config import UNFENCED_LIFETIME_SECONDS, UNFENCED_RENEW_SECONDS, FencePolicy
from kubevip_announce_arp._netlink.devices import Devices
from kubevip_netfilter.lock import NameTaken, lock_name
from kubevip_netfilter.nftables import INET
from kubevip_netfilter.nftables_socket import NftablesSocket
from kubevip_netfilter.nftables_writer import WriterSocket

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
    from pathlib import Path

    from kubevip import Host, IPAddress
    from kubevip_announce_arp._config import AddressConfig

_logger = logging.getLogger("kubevip.address")

_UNSUPPORTED = (errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.ENOENT, errno.EINVAL)


@asynccontextmanager
async def open_instance(config: AddressConfig, host: Host) -> AsyncGenerator[AddressAnnouncer]:
    """Open the announcer. Before the body runs, remove this instance's leftovers, and install its fence, closed.

    When the body ends, remove all addresses and tables of the instance.

    :raises AnnounceError: where addresses cannot be managed, a fence is required and there is none, or the instance
        runs already in this network namespace.
    """
    devices = Devices()
    with lock_instance(host.instance) as lock, closing(devices), AddressSocket() as addresses:
        before: Mapping[str, Any] = {} if host.handed_over is None else host.handed_over.state
        adopted = [Placement.described(it) for key in PLACES_KEYS.values() for it in before.get(key, ())]
        kept = frozenset(records.Ownership(str(place.address), place.device) for place in adopted)
        left = await to_thread.run_sync(records.read_owned, host.state_dir)
        fenced = await to_thread.run_sync(fenced_before, host.instance)
        await to_thread.run_sync(remove_leftovers, host.state_dir, addresses, fenced, kept)
        if not before.get(UNLABELLED_KEY):
            await to_thread.run_sync(addresses.remove_labels, adopted, 2 * ADOPTION_SECONDS)

        await devices.open()
        parked = [it for it in fenced if any(is_parked(devices, entry) for entry in devices.where(it))]
        fence, reason = await to_thread.run_sync(open_fence, host.instance, config.fence, parked, before.get("fence"))
        kept_open = [host.keep_open(descriptor) for descriptor in (fence.descriptors() if fence is not None else ())]
        try:
            if adopted and (fence is None or fence.installs):  # new tables know nothing of these addresses
                adopted = list[Placement]()
                kept = frozenset[records.Ownership]()
                await to_thread.run_sync(remove_leftovers, host.state_dir, addresses, fenced)
            if reason:
                lifetime = UNFENCED_LIFETIME_SECONDS
                renew = UNFENCED_RENEW_SECONDS
                _logger.warning("unfenced: %s; a hung process keeps its addresses for a few seconds", reason)
            else:
                lifetime = int(config.lifetime)
                renew = float(config.renew)
            kernel = Kernel(addresses, fence, lifetime, host.state_dir)
            table = "" if fence is None else table_name(host.instance)
            host.will(will.ORDER, will.FUNCTION, will.make(table, {}))
            known = await to_thread.run_sync(records.read_announced, host.state_dir)

            lost: LostAddresses | None = None
            try:
                async with create_task_group() as tg:
                    conflict_probe = ConflictProbe(config, host, tg, known) if config.probes else None
                    reconciler = AddressReconciler(
                        devices=devices,
                        kernel=kernel,
                        owned_addresses=OwnedAddresses(host, table),
                        table=table,
                        unfenced=reason,
                        renew_seconds=renew,
                    )
                    watch = None
                    if conflict_probe is not None and config.link_check:
                        watch = NetworkWatch(host, devices, tg, reconciler)
                        conflict_probe.on_announcement = watch.note_announcement
                        conflict_probe.on_other_announcement = watch.note_other_announcement
                    announcer = AddressAnnouncer(
                        host=host,
                        devices=devices,
                        reconciler=reconciler,
                        conflict_probe=conflict_probe,
                        find_instances=partial(other_instances, table_name(host.instance)),
                        watch=watch,
                        silenced=parked,
                        left=[ip_address(entry.address) for entry in left - kept],
                        tells_clients=config.tell_clients,
                    )
                    lost = announcer.lost
                    tg.start_soon(lost.run)
                    tg.start_soon(_accept_lock_queries, lock)
                    tg.start_soon(devices.run)
                    tg.start_soon(announcer.run)
                    if conflict_probe is not None:
                        tg.start_soon(conflict_probe.run)
                    if adopted:
                        announcer.adopt(adopted)
                        tg.start_soon(announcer.remove_unused, adopted)
                    yield announcer
                    tg.cancel_scope.cancel()
            finally:
                with CancelScope(shield=True):  # short: one message per address, and one transaction
                    await _clear(kernel, host)
                if lost is not None:
                    await lost.end_all()
        finally:
            for release in kept_open:
                release()
            if fence is not None:
                fence.close_sockets()


async def _clear(kernel: Kernel, host: Host) -> None:
    """Remove the instance's addresses and fence, and then its cleanup action."""
    problems = await to_thread.run_sync(kernel.clear)
    for problem in problems:
        _logger.error("not removed: %s", problem)
    if not problems:
        host.will(will.ORDER, will.FUNCTION, None)


def open_fence(
    instance: str,
    policy: FencePolicy,
    parked: Iterable[IPAddress] = (),
    before: Mapping[str, object] | None = None,
) -> tuple[Fence | None, str]:
    """Install and test the fence of an instance. Return the fence and "", or None and the reason why there is none.

    A reduced fence, which does not block ARP, is also returned with a reason.

    :param parked: addresses that another program keeps on this machine, and that must stay fenced (`Fence.inherit`).
    :param before: the previous process's description of the fence that it left open; None: it left none.
    :raises AnnounceError: when the policy requires a fence and none can be installed.
    """
    if policy is FencePolicy.OFF:
        with suppress(AnnounceError):  # a saved firewall may have restored old tables
            _remove_tables(table_name(instance))
        return None, "disabled in the configuration"
    if find_missing(CAP_NET_RAW):
        return _unfenced("no permission to send its packets on lo (CAP_NET_RAW)", policy)
    if before is not None and (adopted := _adopt_fence(instance, before)) is not None:
        return adopted, ""
    keys = [key_of(address) for address in parked]
    try:
        return _install(Fence(WriterSocket(table_name(instance))), instance, keys), ""
    except FenceError as error:
        return _unfenced(str(error), policy)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            return _unfenced(_explain(error), policy)
    return _open_inet_fence(instance, policy, keys)


def _open_inet_fence(instance: str, policy: FencePolicy, parked: Sequence[bytes]) -> tuple[Fence | None, str]:
    """Find the option that the kernel lacks. If it is only the family `arp`, install a reduced fence."""
    try:
        option = find_missing_option()
        reason = f"the kernel lacks {option}" if option else "the kernel's nf_tables is too old: Linux 5.4 is needed"
        if option != ARP_OPTION or policy is FencePolicy.REQUIRED:
            return _unfenced(reason, policy)
        netlink = InetWriter(table_name(instance))
        fence = _install(Fence(netlink, Orders(netlink, netlink.table, families=(INET,))), instance, parked)
    except (OSError, FenceError) as error:
        return _unfenced(_explain(error) if isinstance(error, OSError) else str(error), policy)
    return fence, f"{reason}, so the fence stops IP traffic but not ARP"


def _install(fence: Fence, instance: str, parked: Sequence[bytes]) -> Fence:
    """Install and test a fence. After an OSError or a FenceError, its tables and sockets are gone."""
    try:
        fence.inherit(parked)
        fence.install()
        fence.probe()
        fence.install()  # again, to drop the dummy group that `probe` added
    except OSError, FenceError:
        fence.close_sockets()
        with suppress(AnnounceError):
            _remove_tables(table_name(instance))
        raise
    return fence


def _adopt_fence(instance: str, before: Mapping[str, object]) -> Fence | None:
    """Return the fence that the previous process left open; None if it has to be replaced."""
    fence: Fence | None = None
    try:
        fence = Fence(WriterSocket(table_name(instance)))
        if fence.adopt(before):
            return fence
    except OSError as error:
        _logger.warning("fence: the tables of the previous version cannot be taken over: %s", error)
    if fence is not None:
        fence.close_sockets()
    return None


def _unfenced(reason: str, policy: FencePolicy) -> tuple[None, str]:
    """Return the result of `open_fence` for a node without a fence, or raise if the policy requires a fence."""
    if policy is FencePolicy.REQUIRED:
        raise AnnounceError(f"`fence: required` is set, but the fence is not available: {reason}")
    return None, reason


def _explain(error: OSError) -> str:
    if error.errno in (errno.EPERM, errno.EACCES):
        return "no permission to use nf_tables (CAP_NET_ADMIN)"
    return f"{'the fence' if error.errno == errno.ETIME else 'nf_tables'}: {error.strerror}"


def cleanup(instance: str, state_dir: Path) -> Sequence[str]:
    """Remove the leftovers of a dead process of `instance`: addresses, then the fence.

    :return: one line for each thing removed.
    :raises AnnounceError: when something cannot be removed, or the instance runs in this network namespace.
    """
    with lock_instance(instance), AddressSocket() as addresses:
        removed = remove_leftovers(state_dir, addresses, fenced_before(instance))
        return removed + _remove_tables(table_name(instance))


def _remove_tables(name: str) -> list[str]:
    """Remove the fence's tables; return a line if there were any."""
    try:
        with NftablesSocket() as netlink:
            if netlink.remove_tables(FAMILIES, name):
                return [f"nftables tables arp and inet {name}"]
    except OSError as error:
        if error.errno not in (errno.EPROTONOSUPPORT, errno.EAFNOSUPPORT):  # no nf_tables: nothing to remove
            raise AnnounceError(f"the fence {name} cannot be removed: {error.strerror}") from error
    return []


def lock_instance(instance: str) -> socket.socket:
    """Return a socket that locks `instance` in this network namespace.

    Two processes of one instance would share a fence, and treat each other's addresses as leftovers. The lock of the
    state directory does not detect a process that uses another directory.

    :raises AnnounceError: when another process has the lock.
    """
    try:
        return lock_name(f"kubevip-address/{instance}")
    except NameTaken as taken:
        raise AnnounceError(
            f"instance {instance!r} already runs in this network namespace ({taken}), with another state "
            "directory: stop it, or give this one a name of its own with --instance"
        ) from None
    except OSError as error:
        raise AnnounceError(f"instance {instance!r}: its name cannot be reserved: {error.strerror}") from error


async def _accept_lock_queries(lock: socket.socket) -> None:
    """Accept and close connections until cancelled. With a full backlog, the next process could not learn our pid."""
    while True:
        await wait_readable(lock)
        with suppress(OSError):
            lock.accept()[0].close()
