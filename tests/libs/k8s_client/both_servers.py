"""A client for tests that run against a real API server and against the fake one."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from kubevip_k8s import (
    Api,
    Refused,
    Resource,
)

JSON_PATCH, MERGE = "application/json-patch+json", "application/merge-patch+json"
STRATEGIC, APPLY = "application/strategic-merge-patch+json", "application/apply-patch+yaml"
SECONDS = 20.0
numbers = itertools.count()


class Client:
    """An Api in a namespace of its own."""

    def __init__(self, api: Api, namespace: str) -> None:
        self.api, self.namespace = api, namespace

    async def ask(self, method: str, path: str, body: object = None, **more: Any) -> dict[str, Any]:
        return dict(await self.api.request(method, path, body=body, timeout_seconds=SECONDS, **more))

    def path(self, resource: Resource, name: str | None = None, part: str = "") -> str:
        return resource.path(self.namespace, name, part)

    async def create(self, resource: Resource, name: str, **fields: Any) -> dict[str, Any]:
        metadata = {"name": name, **fields.pop("metadata", {})}
        return await self.ask("POST", self.path(resource), {"metadata": metadata, **fields})

    async def get(self, resource: Resource, name: str) -> dict[str, Any]:
        return await self.ask("GET", self.path(resource, name))

    async def put(self, resource: Resource, document: dict[str, Any], part: str = "") -> dict[str, Any]:
        return await self.ask("PUT", self.path(resource, document["metadata"]["name"], part), document)

    async def patch(self, resource: Resource, name: str, kind: str, patch: object, **more: Any) -> dict[str, Any]:
        part = more.pop("part", "")
        return await self.ask("PATCH", self.path(resource, name, part), patch, content_type=kind, **more)


def service(**more: Any) -> dict[str, Any]:
    return {"type": "LoadBalancer", "ports": [{"port": 80}], **more}


async def refusal(error: type[Refused], asked: Any) -> tuple[int, str]:
    with pytest.raises(error) as caught:
        await asked
    return caught.value.status, caught.value.reason
