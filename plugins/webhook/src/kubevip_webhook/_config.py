"""The configuration keys of the observer `webhook`.

The docstrings are the text of the configuration reference.
"""

from __future__ import annotations

from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from attrs import field, frozen

from kubevip import CaFile, Duration, GroupName, Secret

_EventName = Literal["started", "gained", "lost", "unfit", "fit", "stopped"]


def _check_url(_: object, __: object, url: str) -> None:
    """Reject an invalid URL. The error does not quote the URL, because its path is often a secret."""
    try:
        parts = urlsplit(url)
        is_good = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_good = False
    if not is_good or not url.isascii() or not url.isprintable() or " " in url:
        raise ValueError("expected a URL like https://hooks.example.org/kubevip")
    if "@" in urlsplit(url).netloc:
        raise ValueError("a URL cannot carry a user and password; use tokenFile")


@frozen(kw_only=True)
class WebhookConfig:
    """The observer `webhook` posts a JSON message to a URL when the state of a group changes on this node.

    Use this observer to report failovers to a chat such as Slack or Mattermost, or to a service of your own.
    """

    url: Secret = field(validator=_check_url, repr=False)
    """The URL to post to. The URL begins with `http://` or `https://`, and cannot contain a user or a password.
    kubevip's messages show only the host, because the path of a webhook is often a secret.
    """
    events: tuple[_EventName, ...] = ("gained", "lost", "unfit", "fit")
    """The events to post. `gained` and `lost` mean that this node has taken or given up a group. `unfit` and `fit` mean
    that the node has become unable or able to hold the group. `started` is posted when kubevip starts or a group is
    added, if this node does not hold the group. `stopped` means that kubevip stops, or that the group was removed.
    """
    groups: tuple[GroupName, ...] = ()
    """The names of the groups whose events are posted. The default is all groups."""
    token_file: Path | None = None
    """A file whose first line kubevip sends in the header `Authorization: Bearer ...`. kubevip reads the file again for
    each request. By default kubevip sends no token.
    """
    ca_file: CaFile | None = None
    """A PEM file with the CAs that may sign the certificate of an `https` server. The default is the CAs that this
    machine trusts.
    """
    timeout: Duration = field(default=Duration(5.0))
    """How long one attempt to post a message may take, from `100ms` to `1m`."""

    def __attrs_post_init__(self) -> None:
        if not 0.1 <= self.timeout <= 60:
            raise ValueError(f"timeout: expected 100ms-1m, got {self.timeout:g} s")
        if not self.events:
            raise ValueError("events: the list is empty, so nothing would be posted")
        if self.ca_file is not None and urlsplit(self.url).scheme != "https":
            raise ValueError("caFile: the URL does not begin with https://")

    @property
    def server(self) -> str:
        """The host and port of the URL, which messages may show."""
        return urlsplit(self.url).netloc
