"""The agent `acme`. It is open on every node, where it stores and exchanges records. It runs only on the holder.

The holder orders one certificate at a time, so there is one challenge to answer, and one order for a failover to lose.
"""

from __future__ import annotations

import logging
import time
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING

from anyio import Lock, create_task_group, current_time, move_on_after, sleep

from kubevip import in_background
from kubevip.errors import ControlError, KubevipError
from kubevip.status import printable, text
from kubevip_acme import _problems as problems
from kubevip_acme import _records as records
from kubevip_acme._ca import Ca, CaError
from kubevip_acme._damage import find_damage
from kubevip_acme._members import Members
from kubevip_acme._records import Record
from kubevip_acme._store import Store
from kubevip_dataplane.pem import SHARED_SELF_SIGNED
from kubevip_keeper.host_names import normalize_host_name
from kubevip_keeper.x509 import read_certificates

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from kubevip import Health, Host
    from kubevip_acme._config import AcmeConfig

logger = logging.getLogger("kubevip.acme")

#: A new holder waits this long. Its address and port 80 have to be up, and members that start with it may have newer
#: records.
START_SECONDS = 10.0
#: How long the listeners may need to find the self-signed certificate.
SELF_SIGNED_SECONDS = 2.0
#: A member that has deactivated the account publishes the new one within this time.
REPLACE_SECONDS = 2.0
#: How often a running attempt is published again.
EXTEND_SECONDS = records.FIRST_DELAY_SECONDS / 2
#: The longest sleep, because the wall clock may jump.
MAX_SLEEP_SECONDS = 60.0
#: How often the holder asks the CA for renewal windows. `Retry-After` can lengthen that (RFC 9773 4.3.2).
MIN_ARI_PAUSE_SECONDS = 6 * 3600.0
MAX_ARI_PAUSE_SECONDS = 24 * 3600.0


@asynccontextmanager
async def open_agent(config: AcmeConfig, host: Host) -> AsyncGenerator[AcmeAgent]:
    """Keep this node's certificates up to date while the context is open."""
    clock = time.time  # noqa: TID251 -- certificates have wall-clock times
    store = Store(host.state_dir, config, clock)
    try:
        await store.load()
    except OSError as error:
        raise KubevipError(f"cannot read the certificates: {error.filename}: {error.strerror}") from None
    host.on_reconfigure(store.reconfigure)
    members = Members(host, store)
    async with create_task_group() as tasks:
        tasks.start_soon(store.run)
        tasks.start_soon(members.run)
        yield AcmeAgent(host, store, members, Ca(host), clock)
        tasks.cancel_scope.cancel()


class AcmeAgent:
    """Orders the certificates that are due. `clock` returns the seconds since 1970."""

    def __init__(self, host: Host, store: Store, members: Members, ca: Ca, clock: Callable[[], float]) -> None:
        self._host = host
        self._store = store
        self._members = members
        self._ca = ca
        self._clock = clock
        self._advised_times: dict[str, float] = {}  # by `Record.pem`; only those that are earlier than usual
        self._replacing = Lock()

    async def run(self, report: Callable[[Health], None]) -> None:
        """Order and renew, until this node loses the group."""
        await self._offer_self_signed()
        await sleep(START_SECONDS)
        ask_windows_at = current_time()
        settings = _list_ca_settings(self._store.config)
        while True:
            if settings != _list_ca_settings(self._store.config):
                settings = _list_ca_settings(self._store.config)
                await self._retry_missing()
            if await self._offer_self_signed():
                await sleep(SELF_SIGNED_SECONDS)
            changes = self._store.changes.value
            _, seconds_left = self._find_next()
            if seconds_left <= 0:
                await self._members.exchange()  # another node may have ordered it
                await self._order_next()
            elif current_time() >= ask_windows_at:
                ask_windows_at = current_time() + await self._ask_windows()
            else:
                with move_on_after(min(seconds_left, MAX_SLEEP_SECONDS)):
                    await self._store.changes.wait_until(lambda count: count != changes)  # noqa: B023

    def status(self) -> Mapping[str, object]:
        """Return the problems of the certificates."""
        config = self._store.config
        now = self._clock()
        found = list(problems.find_problems(config, self._store.records, now, partial(self._find_order_time, now)))
        if self._store.disk_error:
            found.append(problems.describe_disk_error(self._store.disk_error))
        if self._members.are_unknown and config.group is not None and not self._host.is_alone(config.group):
            found.append(problems.describe_unknown_members())
        if self._members.with_other_names:
            found.append(problems.describe_other_names(self._members.with_other_names))
        return {"problem_details": [it._asdict() for it in found]}

    async def request(self, verb: str, args: Mapping[str, object]) -> object:
        """Answer a member's `exchange`, and the requests of `kubevip acme`."""
        if verb == "exchange":
            return await self._members.answer(args)
        if verb == "replace-account":
            async with self._replacing:
                return await self._replace_account()
        if verb not in ("renew", "report"):
            raise ControlError(f"unknown request {verb!r}")
        name = normalize_host_name(text(args, "name"))
        if name not in self._store.config.hosts:
            raise ControlError(f"{name[:80]!r} is not in the `names` of the agent; add it with `kubevip edit`")
        if verb == "renew":  # the request travels in the record, so it reaches whichever member is the holder
            await self._members.exchange()
            await self._publish(records.request_order(self._store.get(name)))
        record = self._store.get(name)
        return {
            "expires_at": record.not_after if record.retry_at is None and record.pem else None,
            "reason": record.reason,
            "remedy": record.error and problems.find_remedy(record.error, self._store.config),
        }

    async def _replace_account(self) -> Mapping[str, object]:
        """Give all members a new account, and make all names due.

        The old key stays until the CA has deactivated its account. After any failure the user can therefore start over.
        """
        await self._members.exchange()
        config = self._store.config
        old = self._store.get(records.ACCOUNT)
        if not old.pem:  # a new account would overwrite the key on the members that are unreachable now
            raise ControlError(
                "this node has no account to replace; start a member that has it, "
                "or restore `automatic-certificates/` from a backup, and try again"
            )
        try:
            key, was_known = await self._ca.replace_account(config, old.pem)
        except CaError as error:
            remedy = problems.find_remedy(error.kind, config)
            raise ControlError(f"the account is not replaced: {printable(error)}; {remedy}, and try again") from None
        account = records.replace_account(self._reread(old), key, self._clock())
        await self._store.merge([account, *map(records.request_order, self._list_configured())])
        logger.info("replaced the account")
        await self._publish(account)  # the members fetch the other records
        return {"names": sorted(config.hosts), "was_known": was_known, "made_at": abs(old.not_before)}

    async def _offer_self_signed(self) -> bool:
        """Let the listeners accept a CA that is redirected to HTTPS before they have a certificate.

        Return whether the offer is new.
        """
        config = self._store.config
        offer = self._host.shared(SHARED_SELF_SIGNED)
        if offer.value or config.dns is not None or records.choose_served(self._store.records.values(), config):
            return False
        try:
            offer.set({"pem": await self._ca.make_self_signed()})
        except CaError:  # the order will report the same error
            return False
        return True

    def _list_configured(self) -> list[Record]:
        return list(map(self._store.get, self._store.config.hosts))

    def _find_next(self) -> tuple[str, float]:
        """Return the name whose order is due first, and the seconds until then."""
        now = self._clock()
        order_time, name = records.choose_next(self._list_configured(), partial(self._find_order_time, now))
        return name, order_time - now

    def _find_order_time(self, now: float, record: Record) -> float:
        return records.find_order_time(record, now, self._store.find_age(record), self._advised_times.get(record.pem))

    async def _retry_missing(self) -> None:
        """End the delays of the failed names without a valid certificate, because an edit may have fixed the cause."""
        now = self._clock()
        failed = (it for it in self._list_configured() if it.error not in ("", "rateLimited") and it.not_after < now)
        await self._store.merge([records.end_delay(it, now) for it in failed])

    async def _order_next(self) -> None:
        """Make one attempt, if an order is still due."""
        name, seconds_left = self._find_next()
        if seconds_left > 0:
            return
        config = self._store.config  # an edit during the order applies to the next one
        begun = records.begin_attempt(self._store.get(name), self._clock())
        await self._publish(begun)
        if self._reread(begun) != begun:  # with anycast, all holders begin at once, and one record outranks the others
            return
        logger.info("ordering a certificate name=%s attempt=%d", name, begun.attempts)
        async with create_task_group() as tasks:
            tasks.start_soon(self._extend_attempt, begun)
            record = await self._order(config, begun)
            tasks.cancel_scope.cancel()
        if record.error:
            logger.warning("the order has failed name=%s: %s", name, record.reason)
        elif record.retry_at is None:
            logger.info("got a certificate name=%s, valid until %s", name, problems.format_time(record.not_after))
        await self._publish(record)

    async def _order(self, config: AcmeConfig, begun: Record) -> Record:
        """Return the record with the result of an order."""
        account_key = ""
        try:
            account_key = await self._get_account_key(config.directory)
            pem = await self._ca.order(config, account_key, begun.name)
            await in_background(partial(_validate_certificate, begun, pem))
            leaf = read_certificates(pem)[0]
            return records.note_certificate(self._reread(begun), self._clock(), pem, leaf.not_before, leaf.not_after)
        except CaError as error:
            if error.kind in ("deactivated", "unauthorized"):  # another member may be replacing the account
                await sleep(REPLACE_SECONDS)
                await self._members.exchange()
            record = self._reread(begun)
            if record.pem != begun.pem:  # another node has got it meanwhile
                return record
            if account_key and account_key != self._reread(Record(config.directory, records.ACCOUNT)).pem:
                return records.request_order(record)
            return records.note_failure(record, self._clock(), error.kind, printable(error), error.retry_after_seconds)

    async def _extend_attempt(self, begun: Record) -> None:
        """Postpone the next attempt while this one runs, until cancelled. DNS-01 may take longer than the delay."""
        while True:
            await sleep(EXTEND_SECONDS)
            record = self._reread(begun)
            if record.pem == begun.pem:
                await self._publish(records.extend_attempt(record, self._clock()))

    async def _get_account_key(self, directory: str) -> str:
        """Return the key of the account. The members agree on a new one before the CA learns of it."""
        account = Record(directory, records.ACCOUNT)
        if account.key not in self._store.records:
            key = await self._ca.make_account_key()
            await self._publish(account._replace(pem=key, not_before=self._clock()))
        return self._reread(account).pem

    def _reread(self, record: Record) -> Record:
        """Return the newest revision of a record, because a command or a member may have changed it meanwhile."""
        return self._store.records.get(record.key, record)

    async def _publish(self, record: Record) -> None:
        """Give a changed record to the disk and to the members."""
        await self._store.merge([record])
        await self._members.exchange(record)
        await self._store.wait_for_disk()

    async def _ask_windows(self) -> float:
        """Learn which certificates the CA wants renewed early (ARI). Return the seconds until the next time."""
        valid = [it for it in self._list_configured() if it.not_after > self._clock()]
        if not valid:
            return MIN_ARI_PAUSE_SECONDS
        try:
            windows, seconds = await self._ca.ask_windows(self._store.config, [it.pem for it in valid])
        except CaError as error:
            logger.info("cannot ask the CA for renewal windows: %s", printable(error))
            seconds = error.retry_after_seconds
        else:
            self._advised_times = {}
            for record, window in zip(valid, windows, strict=True):
                if window is not None:
                    self._note_window(record, *window)
        return min(max(seconds, MIN_ARI_PAUSE_SECONDS), MAX_ARI_PAUSE_SECONDS)

    def _note_window(self, record: Record, start: float, end: float) -> None:
        advised_time = records.choose_earlier_time(record, start, end, self._host.rng.random())
        if advised_time is not None:
            logger.info("the CA asks for an early renewal name=%s", record.name)
            self._advised_times[record.pem] = advised_time


def _validate_certificate(begun: Record, pem: str) -> None:
    """Raise `CaError` for a new certificate that the members would refuse. Blocks."""
    chain = read_certificates(pem)
    times = (chain[0].not_before, chain[0].not_after) if chain else ()
    try:
        damage = find_damage(Record(begun.directory, begun.name, pem, *times))
    except OSError:  # the CA has counted this certificate, so it is kept untested
        return
    if damage:
        raise CaError("ca", f"the CA's answer cannot be used: {damage}")


def _list_ca_settings(config: AcmeConfig) -> tuple[object, ...]:
    """Return the settings that decide whether an order succeeds."""
    return config.ca_file, config.profile, config.email, config.external_account, config.dns
