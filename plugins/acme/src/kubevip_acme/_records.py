"""What the members know about each certificate, and the rules that say when to order it. No input or output.

There is one record for each CA and name. Members copy whole records, and keep the one with the higher `rank`, so they
agree whatever the order in which they hear of each other. All times are seconds since 1970.
"""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple

from cattrs import BaseValidationError, Converter
from cattrs.cols import namedtuple_dict_structure_factory

from kubevip_acme._config import AcmeConfig

#: The name of the record that has the key of the account.
ACCOUNT = ""

#: A record has to fit into a request of the control socket. A usual chain with its key has a fifth of this.
MAX_PEM_LENGTH = 20_000
#: Let's Encrypt's reason for a paused name has a link of over 400 characters.
MAX_REASON_LENGTH = 1000

RENEWAL_SHARE = 2 / 3

#: Let's Encrypt allows 5 failed validations for each name and hour. These delays give attempts after 0, 2, 6, 14, 30
#: and 62 minutes. It also blocks a name after 1,152 failures in a row, but forgives one each day.
FIRST_DELAY_SECONDS = 120.0
MAX_DELAY_SECONDS = 86400.0
#: No delay is longer than this share of the certificate's lifetime, so a short one also gets several attempts. After
#: the expiry it is the share of the certificate's age.
MAX_DELAY_SHARE = 1 / 20
#: These kinds of failure come before the CA has accepted an order. They would be the same for every name, and count
#: towards none of its limits.
OUTAGES = ("directory", "process", "unavailable", "unreachable", "untrusted")
#: An outage doubles the delay only up to this attempt, which waits 16 minutes.
MAX_OUTAGE_ATTEMPTS = 4
#: The longest `Retry-After`. The rate limits of Let's Encrypt last a week.
MAX_WAIT_SECONDS = 8 * 86400.0

#: The `retry_at` of an order that a user has asked for. It comes before all others.
AT_ONCE = -1.0


class Record(NamedTuple):
    """The certificate of a name, and the attempts to replace it. Files and members have these fields as JSON."""

    directory: str = ""  #: the URL of the CA
    name: str = ACCOUNT
    pem: str = ""  #: the chain and the private key; "" before the first certificate
    not_before: float = 0.0  #: for the account: when its key was made, or see `replace_account`
    not_after: float = 0.0
    revision: int = 0  #: grows with each change
    attempts: int = 0  #: the orders that have begun since the last success
    retry_at: float | None = None  #: when to order again; None: the last order has succeeded
    error: str = ""  #: the kind of the last failure; see `_problems.py`
    reason: str = ""
    retry_after_seconds: float = MAX_WAIT_SECONDS  #: the CA's `Retry-After` in the last attempt; 0.7.0 omits it

    def __repr__(self) -> str:
        """Leave the private key out."""
        return f"Record({self.name!r}, revision={self.revision})"

    @property
    def key(self) -> tuple[str, str]:
        """What identifies the record."""
        return self.directory, self.name

    @property
    def digest(self) -> str:
        """A short hash of this revision. A later version of kubevip has to compute the same."""
        identity = json.dumps([self.directory, self.name, self.pem, self.revision, self.retry_at])
        return sha256(identity.encode()).hexdigest()[:12]

    @property
    def rank(self) -> tuple[float, int, str]:
        """The later certificate wins, and then the later attempt. Of two accounts, the older one wins."""
        age = -self.not_before if self.name == ACCOUNT else self.not_before
        return age, self.revision, self.digest

    def time_at(self, share: float) -> float:
        """Return when this share of the certificate's lifetime has passed."""
        return self.not_before + share * (self.not_after - self.not_before)


def _structure_exactly(value: object, wanted: type) -> object:
    """Return a JSON value that has this type. By default, cattrs would convert any value."""
    if type(value) is wanted:
        return value
    if wanted is float and type(value) is int:
        return float(value)
    raise TypeError(f"expected {wanted.__name__}")


_converter = Converter()
for _type in (str, int, float):
    _converter.register_structure_hook(_type, _structure_exactly)
_converter.register_structure_hook(Record, namedtuple_dict_structure_factory(Record, _converter))


def read_record(value: object) -> Record | None:
    """Return the record in the JSON of a file or a member; None if it has another form. See `find_damage`, too."""
    try:
        return _converter.structure(value, Record) if isinstance(value, Mapping) else None
    except BaseValidationError:
        return None


def find_order_time(record: Record, now: float, age_seconds: float = 0.0, advised_time: float | None = None) -> float:
    """Return when to order the next certificate.

    :param age_seconds: how long this node has had this revision. A delay ends when it has lasted that long here,
        because `retry_at` may come from a clock that was ahead.
    :param advised_time: the earlier time that the CA has asked for.
    """
    if record.retry_at is not None:
        delay = max(_find_delay(record, now), record.retry_after_seconds)
        return min(record.retry_at, now - age_seconds + delay)
    return record.time_at(RENEWAL_SHARE) if advised_time is None else advised_time


def choose_next(records: Sequence[Record], find_time: Callable[[Record], float]) -> tuple[float, str]:
    """Return the time of the next order, and its name. After an outage, all names wait for the one that has met it."""
    order_time, name = min((find_time(it), it.name) for it in records)
    if order_time == AT_ONCE:
        return order_time, name
    outage_ends = (find_time(it) for it in records if it.error in OUTAGES)
    return max((order_time, *outage_ends)), name


def choose_earlier_time(record: Record, start: float, end: float, random_share: float) -> float | None:
    """Return a time in the CA's window for the renewal (RFC 9773 4.2); None if the usual time is not too late."""
    return start + random_share * (end - start) if end < record.time_at(RENEWAL_SHARE) else None


def request_order(record: Record) -> Record:
    """Make the record due at once."""
    return record._replace(revision=record.revision + 1, retry_at=AT_ONCE, error="", reason="")


def replace_account(old: Record, key: str, now: float) -> Record:
    """Return the record of an account that outranks `old`, also on members that run kubevip 0.7.0.

    The older account wins, so the time is negative. It then also outranks the accounts that this member never saw.
    """
    return Record(old.directory, ACCOUNT, key, not_before=min(-now, old.not_before - 1))


def end_delay(record: Record, now: float) -> Record:
    """Make a failed record due, after those that are due already."""
    return record._replace(revision=record.revision + 1, retry_at=now)


def begin_attempt(record: Record, now: float) -> Record:
    """Count an attempt in advance, so that the delay also applies if this node dies during the order."""
    counted = record._replace(revision=record.revision + 1, attempts=record.attempts + 1, retry_after_seconds=0.0)
    return counted._replace(retry_at=now + _find_delay(counted, now))


def extend_attempt(record: Record, now: float) -> Record:
    """Keep other holders from ordering, because this attempt still runs."""
    return record._replace(revision=record.revision + 1, retry_at=now + _find_delay(record, now))


def note_failure(record: Record, now: float, error: str, reason: str, retry_after_seconds: float = 0.0) -> Record:
    """Record why the attempt has failed. The certificate stays."""
    failed = record._replace(revision=record.revision + 1, error=error, reason=reason[:MAX_REASON_LENGTH])
    if error in OUTAGES:
        failed = failed._replace(attempts=min(record.attempts, MAX_OUTAGE_ATTEMPTS))
    failed = failed._replace(retry_after_seconds=min(max(retry_after_seconds, 0.0), MAX_WAIT_SECONDS))
    return failed._replace(retry_at=now + max(_find_delay(failed, now), failed.retry_after_seconds))


def note_certificate(record: Record, now: float, pem: str, not_before: float, not_after: float) -> Record:
    """Record a new certificate."""
    # A CA may backdate one certificate more than another. The new one must outrank the old one nevertheless.
    issued = record._replace(pem=pem, not_before=max(not_before, record.not_before), not_after=not_after)
    if issued.time_at(RENEWAL_SHARE) <= now:  # without a delay, this node would order again and again
        return note_failure(issued, now, "clock", "the new certificate is due for renewal already")
    return issued._replace(revision=record.revision + 1, attempts=0, retry_at=None, error="", reason="")


def _find_delay(record: Record, now: float) -> float:
    limits = [FIRST_DELAY_SECONDS * 2.0 ** min(record.attempts - 1, 20), MAX_DELAY_SECONDS]
    if record.pem:
        limits.append((max(record.not_after, now) - record.not_before) * MAX_DELAY_SHARE)
    return min(limits)


def is_needed(record: Record, config: AcmeConfig, now: float) -> bool:
    """Return whether to keep a record. That of a removed name stays for a while, because the edit may be undone."""
    if record.name == ACCOUNT or (record.directory == config.directory and record.name in config.hosts):
        return True
    return now < max(record.not_after, (record.retry_at or 0.0) + MAX_DELAY_SECONDS)


def choose_served(records: Iterable[Record], config: AcmeConfig) -> dict[str, Record]:
    """Return the certificate that clients get for each name: that of the configured CA, or else of an earlier one."""
    usable = (it for it in records if it.pem and it.name in config.hosts)
    best_last = sorted(usable, key=lambda it: (it.directory == config.directory, it.not_after))
    return {it.name: it for it in best_last}
