"""The election "redis": the node that has a group's lock in Redis holds the group. It needs the package redis."""

import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import TYPE_CHECKING

from anyio import current_time, fail_after, get_cancelled_exc_class, move_on_after, sleep
from attrs import frozen

from kubevip import Candidacy, Duration, Following, Host, Leading, Provider, hookimpl

if TYPE_CHECKING:
    from redis.asyncio import Redis

log = logging.getLogger("kubevip.redis")
DEFAULT_LOCK = Duration(3.0)
TERMS = count(1)  # of the process, because the core may open the election again

#: Takes or renews the lock, and returns its owner. Redis counts its uptime in whole seconds.
TAKE = """
local uptime = tonumber(string.match(redis.call('INFO', 'server'), 'uptime_in_seconds:(%d+)'))
local owner = redis.call('GET', KEYS[1])
if (uptime - 1) * 1000 < tonumber(ARGV[2]) or (owner and owner ~= ARGV[1]) then return owner end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
return ARGV[1]
"""
RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end"


@frozen(kw_only=True)
class RedisConfig:
    """`elections: {redis: {url: "redis://192.168.0.9"}}`."""

    url: str
    """The server. A replica must not take its place: it may lack the newest locks."""
    lock: Duration = DEFAULT_LOCK
    """How long a lock lasts; a lost node is replaced after this time."""


class RedisElection:
    def __init__(self, client: "Redis", errors: tuple[type[Exception], ...], config: RedisConfig, host: Host) -> None:
        self._client = client
        self._errors = errors
        self._seconds = config.lock
        self._host = host

    async def campaign(self, candidacy: Candidacy) -> None:
        key = f"kubevip:{candidacy.group}"
        me = f"{self._host.node_name} {self._host.rng.getrandbits(64):x}"  # no late request harms a later candidacy
        try:
            await self._stand(candidacy, key, me)
        except get_cancelled_exc_class():
            with move_on_after(candidacy.grace_seconds, shield=True), suppress(*self._errors):
                await self._client.eval(RELEASE, 1, key, me)
            raise

    async def _stand(self, candidacy: Candidacy, key: str, me: str) -> None:
        term = 0
        valid_until = 0.0
        while True:
            asked = current_time()
            try:
                with fail_after(self._seconds / 2):
                    owner = await self._client.eval(TAKE, 1, key, me, int(self._seconds * 1000))
            except self._errors as error:
                log.debug("group=%s no answer: %r", candidacy.group, error)
            else:
                if owner == me:
                    term = term if current_time() < valid_until else next(TERMS)
                    valid_until = asked + 0.9 * self._seconds
                    candidacy.report(Leading(term=term, valid_until=valid_until))
                else:
                    valid_until = 0.0
                    candidacy.report(Following(leader=owner and owner.partition(" ")[0]))
            await sleep(self._seconds / 6)


@asynccontextmanager
async def open_redis(config: RedisConfig, host: Host) -> AsyncIterator[RedisElection]:
    from redis.asyncio import Redis, RedisError  # not at the top: listing the plugins stays cheap

    client = Redis.from_url(config.url, decode_responses=True)
    try:
        yield RedisElection(client, (RedisError, OSError), config, host)
    finally:
        with move_on_after(1, shield=True):
            await client.aclose()


REDIS = Provider(name="redis", summary="A lock in Redis decides who holds", config=RedisConfig, open=open_redis)


@hookimpl
def kubevip_elections() -> Iterator[Provider]:
    yield REDIS
