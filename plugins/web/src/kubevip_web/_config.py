"""Configuration of the page."""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from attrs import field, frozen

from kubevip_observing.options import check_listen, split


@frozen(kw_only=True)
class WebConfig:
    """Where the page is, and who may see it."""

    listen: str = field(default="127.0.0.1:2113", validator=check_listen)
    """Address and port; another address than a loopback one needs `token_file`."""
    token_file: Path | None = None
    """A file whose first line is the token that people sign in with, 16 characters or more."""

    def __attrs_post_init__(self) -> None:
        """Refuse a page that any machine could read without a token."""
        if self.token_file is None and not self.address.is_loopback:
            raise ValueError(
                f"listen: {self.listen} can be reached from other machines; name a tokenFile, "
                "whose first line people sign in with, or listen on 127.0.0.1"
            )

    @property
    def address(self) -> IPv4Address | IPv6Address:
        """The address of `listen`."""
        return split(self.listen)[0]

    @property
    def port(self) -> int:
        """The port of `listen`."""
        return split(self.listen)[1]
