"""The values that pass between the client and its callers."""

from __future__ import annotations

from attrs import frozen


@frozen(kw_only=True)
class KeyValue:
    """A key with its value; `created` is the revision of the store at which it was made. It goes when `lease` ends."""

    key: bytes
    value: bytes
    created: int
    lease: int


@frozen(kw_only=True)
class Listing:
    """All keys of a prefix at one `revision` of the store; `cluster` names the store itself."""

    keys: tuple[KeyValue, ...]
    revision: int
    cluster: int


@frozen(kw_only=True)
class Deleted:
    """A key is gone: a client deleted it, or its lease ended."""

    key: bytes


#: An event of a watch: a key that was made or has another value, or one that is gone.
Change = KeyValue | Deleted


@frozen(kw_only=True)
class Put:
    """Write `value` to `key`, which goes when `lease` ends. A key that is there keeps its creation revision."""

    key: bytes
    value: bytes
    lease: int


@frozen(kw_only=True)
class Delete:
    """Delete `key` if it is still the one that was made at revision `created`."""

    key: bytes
    created: int


Write = Put | Delete


@frozen(kw_only=True)
class Grant:
    """A lease that etcd granted, or renewed: `ttl_seconds` count from before the request was sent."""

    lease: int
    ttl_seconds: int
