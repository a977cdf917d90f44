"""The keys, watch events, writes and leases that the etcd client takes and returns.

These plain values keep protobuf out of the election logic. A revision is etcd's counter of changes, and the create
revision of a key is the revision at which the key was first written.
"""

from __future__ import annotations

from attrs import frozen


@frozen(kw_only=True)
class KeyValue:
    """A key and its value. `created` is its create revision. etcd deletes the key when `lease` ends."""

    key: bytes
    value: bytes
    created: int
    lease: int


@frozen(kw_only=True)
class Listing:
    """All keys with a prefix, read at one `revision`. `cluster` is the ID of the etcd cluster."""

    keys: tuple[KeyValue, ...]
    revision: int
    cluster: int


@frozen(kw_only=True)
class Deleted:
    """A key is gone: a client deleted it, or its lease ended."""

    key: bytes


#: A watch event: a key was created, updated or deleted.
Change = KeyValue | Deleted


@frozen(kw_only=True)
class Put:
    """Write `value` to `key`, and attach the key to `lease`. An existing key keeps its create revision."""

    key: bytes
    value: bytes
    lease: int


@frozen(kw_only=True)
class Delete:
    """Delete `key`, but only if its create revision is still `created`. An older, full etcd ignores the condition."""

    key: bytes
    created: int


Write = Put | Delete


@frozen(kw_only=True)
class Grant:
    """A lease that etcd granted or renewed. Count `ttl_seconds` from before the request was sent."""

    lease: int
    ttl_seconds: int
