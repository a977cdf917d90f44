"""The core's own plugin, which is always loaded: the election "single" and the configuration source "static".

"single" is for a node without peers, and always makes that node the leader. "static" publishes one fixed configuration,
for programs that embed kubevip and for tests. Like any plugin, this module describes each service with a `Provider`,
and yields the providers from its hooks.
"""

from __future__ import annotations

from contextlib import asynccontextmanager
from itertools import count
from typing import TYPE_CHECKING

from anyio import current_time, sleep
from attrs import field, frozen

from kubevip._contract.calls.descriptions import Description
from kubevip._contract.calls.host import Handover
from kubevip._contract.desired import Desired
from kubevip._contract.election import Leading
from kubevip.abc import Provider
from kubevip.hookspecs import hookimpl

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Iterable

    from kubevip._contract.calls.descriptions import Outlook
    from kubevip._contract.calls.feed import Feed
    from kubevip._contract.calls.host import Host
    from kubevip._contract.election import Candidacy
    from kubevip._contract.places import Problem
    from kubevip.abc import ConfigSource, Election, ElectionProvider, SourceProvider


@frozen(kw_only=True)
class StaticConfig:
    """A source that publishes one value."""

    desired: Desired = field(factory=Desired)
    """The desired state, which never changes; given by a program, not written in a file."""


class StaticSource:
    """A configuration source that publishes one fixed `Desired`, for programs that embed kubevip and for tests."""

    def __init__(self, desired: Desired) -> None:
        self._desired = desired

    async def run(self, feed: Feed) -> None:
        """Publish the configuration and return, because the configuration never changes."""
        feed.publish(self._desired)

    def load(self) -> tuple[Desired, tuple[Problem, ...]]:
        """Return the configuration, and an empty tuple of warnings."""
        return self._desired, ()


#: The leadership expires this long after the process stopped running, and is renewed well before.
LEASE_SECONDS = 2.0
RENEW_SECONDS = 0.5

#: The terms of this process: an election that is opened again must not repeat a term.
_terms = count(1)


class SingleElection:
    """Leads every group. No other node ever leads, so a release does nothing and fitness changes nothing."""

    follows_fitness = True

    def __init__(self) -> None:
        self._lease_seconds = LEASE_SECONDS

    def is_alone(self, group: str) -> bool:
        """Return True; see `kubevip.abc.SupportsMembers`."""
        return True

    async def campaign(self, candidacy: Candidacy) -> None:
        """Lead until cancelled."""
        term = next(_terms)
        while True:
            candidacy.report(Leading(term=term, valid_until=current_time() + self._lease_seconds))
            await sleep(RENEW_SECONDS)

    @asynccontextmanager
    async def hand_over(self, seconds: float) -> AsyncGenerator[Callable[[], Handover]]:
        """Lead for `seconds` without a renewal, while the body runs; see `kubevip.abc.SupportsHandover`."""
        self._lease_seconds = seconds + RENEW_SECONDS
        try:
            await sleep(RENEW_SECONDS)  # each group is renewed once
            yield Handover
        finally:
            self._lease_seconds = LEASE_SECONDS


@frozen(kw_only=True)
class SingleConfig:
    """The election `single` is for one machine without peers.

    The node always holds every group of this election, and there is no failover.
    """


@asynccontextmanager
async def _open_single(config: SingleConfig, host: Host) -> AsyncGenerator[Election]:
    yield SingleElection()


def _describe_single(config: SingleConfig, outlook: Outlook) -> Description:
    return Description(lines=(f"{outlook.node_name} alone: always the holder, no failover",))


@asynccontextmanager
async def _open_static(config: StaticConfig, host: Host) -> AsyncGenerator[ConfigSource]:
    yield StaticSource(config.desired)


SINGLE = Provider(
    name="single",
    summary="A node that is alone always leads",
    config=SingleConfig,
    open=_open_single,
    describe=_describe_single,
)

STATIC = Provider(
    name="static", summary="A configuration given by a program, once", config=StaticConfig, open=_open_static
)


@hookimpl
def kubevip_elections() -> Iterable[ElectionProvider]:
    """Yield the election of a single node."""
    yield SINGLE


@hookimpl
def kubevip_config_sources() -> Iterable[SourceProvider]:
    """Yield the static source."""
    yield STATIC
