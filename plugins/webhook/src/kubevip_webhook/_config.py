"""The keys of the observer `webhook`."""

from __future__ import annotations

from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from attrs import field, frozen

from kubevip import CaFile, Duration, GroupName, Secret

_EventName = Literal["started", "gained", "lost", "unfit", "fit", "stopped"]


def _check_url(_: object, __: object, url: str) -> None:
    """Refuse a bad URL without repeating it: its path is often a secret."""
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
    """Where changes of groups are posted, and which."""

    url: Secret = field(validator=_check_url, repr=False)
    """Where to post. Its path may be a secret, so no message shows it."""
    events: tuple[_EventName, ...] = ("gained", "lost", "unfit", "fit")
    """The events that are posted."""
    groups: tuple[GroupName, ...] = ()
    """The groups of interest; empty: all."""
    token_file: Path | None = None
    """A file whose first line is sent as `Authorization: Bearer ...`. It is read for each request."""
    ca_file: CaFile | None = None
    """The authorities (PEM) that must have signed the server's certificate; None: the machine's own."""
    timeout: Duration = field(default=Duration(5.0))
    """How long one attempt may take."""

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
