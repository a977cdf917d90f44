"""Provides the TLS settings, contexts and sessions for connections to `https://` backends, in a worker process.

A backend uses the option `backendTls` of its route if the route has one, and otherwise that of the load balancer. A
*target* is the worker's record of one backend.
"""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING

from kubevip_dataplane.pem import key_of
from kubevip_keeper.host_names import normalize_host_name

if TYPE_CHECKING:
    from ssl import SSLContext, SSLSession

    from kubevip_dataplane.worker import Message, Target
    from kubevip_proxy_http._relay.settings import HttpSettings

#: Finds a `Host` that is a valid server name (RFC 6066 3): no address, and without the port.
_find_host_name = re.compile(
    rb"(?i)\r\nHost:[ \t]*(?=[^:\r]{1,253}[:\r])((?:[\w-]{1,63}\.)*(?![0-9]+\.?[:\r])[\w-]{1,63}\.?)[:\r]"
).search

#: Only a full handshake verifies the backend's certificate, so sessions are resumed for no longer than this after one.
RESUME_SECONDS = 600.0
#: Clients can choose the server name, so the number of sessions needs a limit. Each takes 5 to 15 kB.
MAX_SESSIONS = 2048


class Resumption:
    """The newest TLS session for one backend, server name and context."""

    __slots__ = ("expires_at", "has_failed", "session")

    def __init__(self, expires_at: float) -> None:
        self.expires_at = expires_at
        self.session: SSLSession | None = None
        self.has_failed = False
        """Whether a handshake has failed that offered a session. Further handshakes then offer none."""


class BackendTls:
    """The TLS settings of a listener's backends. An edit that changes them, or their files, makes a new object."""

    def __init__(self, settings: HttpSettings) -> None:
        self._default = settings.backend_tls
        self._of_routes = settings.route_tls
        self._contents = settings.pem
        keys = [key_of(files) for tls in (self._default, *self._of_routes.values()) for files in _files_of(tls)]
        self.inputs = self._default, self._of_routes, {key: settings.pem.get(key) for key in keys}
        """The options and the content of their files. Two objects with equal inputs behave alike."""
        self._contexts: dict[str, SSLContext] = {}  # by their settings, as JSON
        self._resumptions: dict[tuple[str, str, SSLContext], Resumption] = {}  # the oldest is first

    def settings_of(self, target: Target) -> Message:
        """Return `backendTls` for `target`."""
        for name in (target.key, *target.aliases):
            if name in self._of_routes:
                return self._of_routes[name]
        return self._default

    def site_of(self, target: Target, request: bytes) -> str:
        """Return the server name for a forwarded request; empty without `serverNameFromHost`."""
        tls = self.settings_of(target)
        if not tls.get("serverNameFromHost"):
            return ""
        found = _find_host_name(request, 0, request.find(b"\r\n\r\n") + 1)
        return str(tls["serverName"] or target.name) if found is None else normalize_host_name(found[1].decode())

    def context_of(self, target: Target) -> SSLContext:
        """Return the TLS context for `target`.

        :raises OSError: when its files cannot be used.
        """
        from kubevip_dataplane.tls import client_context

        tls = self.settings_of(target)
        key = json.dumps(tls)
        if key not in self._contexts:
            self._contexts[key] = client_context(
                ca_file=tls["caFile"],
                verify=bool(tls["verify"]),
                certificate=tls["certificate"],
                contents=self._contents,
                ciphers=tls.get("ciphers"),
            )
        return self._contexts[key]

    def resumption_of(self, target: Target, name: str, context: SSLContext, now: float) -> Resumption:
        """Return where the connections to `target` with this server name and context keep their session."""
        resumptions = self._resumptions
        while resumptions:
            oldest = next(iter(resumptions))
            if now < resumptions[oldest].expires_at and len(resumptions) <= MAX_SESSIONS:
                break
            del resumptions[oldest]
        return resumptions.setdefault((target.key, name, context), Resumption(now + RESUME_SECONDS))


def _files_of(tls: Message) -> list[list[str]]:
    """Return the CA file and the client certificate that `tls` names, if any."""
    ca_bundle = [[tls["caFile"]]] if tls["caFile"] else []
    return [*ca_bundle, tls["certificate"]] if tls["certificate"] else ca_bundle
