"""The configuration of the status page: the section `observers.web` of the configuration file.

The docstrings below appear in the reference manual.
"""

from __future__ import annotations

from ipaddress import IPv4Address, IPv6Address
from pathlib import Path

from attrs import field, frozen

from kubevip_observing.options import check_listen, split


@frozen(kw_only=True)
class WebConfig:
    """The observer `web` serves a status page that you can open in a browser."""

    listen: str = field(default="127.0.0.1:2113", validator=check_listen)
    """The address and port to listen on. `0.0.0.0:2113` listens on every IPv4 address of the machine, and `[::]:2113`
    on the IPv6 addresses as well. Any address other than a loopback address needs `tokenFile`.
    """
    token_file: Path | None = None
    """A file whose first line is the token with which people sign in to the page. The token must have at least 16
    characters. Without this key the page asks for no token, which is allowed only if `listen` is a loopback address.
    """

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
