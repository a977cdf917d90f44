"""Prevents two cloud providers from giving one address to two Services, even if each believes that it runs alone.

Services are separate objects, so two providers that write the same address into different Services get no conflict. So
a provider first reserves the address in one common object, the ConfigMap `kubevip-reservations`. That write succeeds
only if no other provider has written the ConfigMap since this process read it. After a conflict, the provider reads all
Services again. A reservation is dropped once the address is in the Service's status, where every new reader finds it.
"""

from __future__ import annotations

import json
from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_k8s import (
    CONFIG_MAPS,
    AlreadyExists,
    ApiError,
    Conflict,
    Forbidden,
    NotFound,
    Unreachable,
    as_mapping,
    as_sequence,
    as_text,
    fields,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from kubevip import IPAddress
    from kubevip_k8s import Api, JsonObject

NAME = "kubevip-reservations"
KEY = "addresses"
REQUEST_SECONDS = 10.0


class StaleView(Exception):
    """Another process has reserved addresses since, or may have: this node's view of the Services is out of date."""


class Reservations:
    """The ConfigMap of reservations, as this process last read or wrote it.

    :param namespace: the namespace of the pools.
    """

    def __init__(self, api: Api, namespace: str) -> None:
        self._api = api
        self._namespace = namespace
        self._metadata: JsonObject = {}

    async def read(self) -> Mapping[str, tuple[IPAddress, ...]]:
        """Return the addresses that are reserved, by the uid of their Service.

        :raises ApiError: the ConfigMap cannot be read.
        """
        path = CONFIG_MAPS.path(self._namespace, NAME)
        found: JsonObject = {}
        try:
            found = await self._api.request("GET", path, timeout_seconds=REQUEST_SECONDS)
        except NotFound:
            pass  # the first reservation creates the ConfigMap, if that is permitted
        self._metadata = as_mapping(found.get("metadata"))
        return _addresses(fields.text(found, "data", KEY))

    async def write(self, reserved: Mapping[str, tuple[IPAddress, ...]]) -> None:
        """Reserve addresses; return when the server has stored the reservation.

        :param reserved: all addresses that this process has given and not yet seen in the cluster.
        :raises StaleView: another provider has written, or the outcome is unknown.
        :raises ApiError: the server refuses for another reason; nothing is reserved.
        """
        text = json.dumps({uid: [str(address) for address in addresses] for uid, addresses in reserved.items()})
        metadata = {**self._metadata, "namespace": self._namespace, "name": NAME}  # with the manifest's labels
        method = "POST"
        path = CONFIG_MAPS.path(self._namespace)
        if self._metadata:
            method = "PUT"
            path = CONFIG_MAPS.path(self._namespace, NAME)
        body = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {KEY: text}}
        try:
            found = await self._api.request(method, path, body=body, timeout_seconds=REQUEST_SECONDS)
        except (AlreadyExists, Conflict, NotFound) as error:
            raise StaleView("another cloud provider gives addresses as well") from error
        except Unreachable as error:
            raise StaleView(f"it is not known whether addresses were reserved: {error}") from error
        except Forbidden as error:
            if self._metadata:
                raise
            await self.read()
            if self._metadata:
                raise StaleView(f"ConfigMap {NAME} is there again") from error
            missing = f"ConfigMap {self._namespace}/{NAME} is missing; apply the manifest again"
            raise ApiError(f"{missing}: {error}") from error
        self._metadata = as_mapping(found.get("metadata"))


def _addresses(text: str) -> Mapping[str, tuple[IPAddress, ...]]:
    """Parse the reserved addresses.

    :raises ApiError: the text is damaged, so the free addresses are unknown.
    """
    try:
        found = as_mapping(json.loads(text or "{}"))
        return {uid: tuple(ip_address(as_text(it)) for it in as_sequence(texts)) for uid, texts in found.items()}
    except ValueError as error:
        message = f"ConfigMap {NAME}: data.{KEY} is damaged ({error}); remove that key"
        raise ApiError(message) from None
