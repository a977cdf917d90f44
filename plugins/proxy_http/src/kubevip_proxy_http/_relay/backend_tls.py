"""TLS with backends: by the load balancer's settings, or by those of a backend's route."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from kubevip_dataplane.pem import key_of

if TYPE_CHECKING:
    from ssl import SSLContext

    from kubevip_dataplane.worker import Message, Target
    from kubevip_proxy_http._relay.settings import HttpSettings


class BackendTls:
    """The TLS settings of a listener's backends. An edit that changes them, or their files, makes a new object."""

    def __init__(self, settings: HttpSettings) -> None:
        self._default = settings.backend_tls
        self._of_routes = settings.route_tls
        self._contents = settings.pem
        named = (files for it in (self._default, *self._of_routes.values()) for files in _files_of(it))
        self.basis = self._default, self._of_routes, {key_of(files): settings.pem.get(key_of(files)) for files in named}
        """All that the settings consist of, for a comparison."""
        self._contexts: dict[str, SSLContext] = {}

    def settings_of(self, target: Target) -> Message:
        """Return `backendTls` for `target`."""
        return next(
            (self._of_routes[it] for it in (target.key, *target.aliases) if it in self._of_routes), self._default
        )

    def context_of(self, target: Target) -> SSLContext:
        """Return the TLS context for `target`.

        :raises OSError: when its files cannot be used.
        """
        from kubevip_dataplane.tls import client_context

        tls = self.settings_of(target)
        if (key := json.dumps(tls)) not in self._contexts:
            self._contexts[key] = client_context(
                ca_file=tls["caFile"],
                verify=bool(tls["verify"]),
                certificate=tls["certificate"],
                contents=self._contents,
            )
        return self._contexts[key]


def _files_of(tls: Message) -> list[list[str]]:
    ca_bundle = [[tls["caFile"]]] if tls["caFile"] else []
    return [*ca_bundle, tls["certificate"]] if tls["certificate"] else ca_bundle
