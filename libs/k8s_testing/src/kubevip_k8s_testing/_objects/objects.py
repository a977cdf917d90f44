"""Creates, replaces, patches and deletes objects in the fake Kubernetes API server, which tests use.

`FakeCluster` authorizes a request and then calls `Objects`. The `Target` is the kind, namespace, name and subresource
(`part`) in the request's path. Each method checks and completes the object as the real server does, and then writes it
to the `Store`. An error is raised as a `Refusal`, with the real server's status code and wording.
"""

from __future__ import annotations

import copy
import uuid
from typing import TYPE_CHECKING, cast

from attrs import evolve

from kubevip_k8s import NAMESPACES
from kubevip_k8s_testing._objects.defaults import complete
from kubevip_k8s_testing._objects.document import Document, mapping, metadata_of
from kubevip_k8s_testing._objects.kinds import KINDS, full_name
from kubevip_k8s_testing._objects.patches import APPLY_PATCH, patched
from kubevip_k8s_testing._objects.status import Refusal, bad_request
from kubevip_k8s_testing._objects.store import Change, Key, Store
from kubevip_k8s_testing._objects.validation import check, check_shape

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime

    from kubevip_k8s import Resource
    from kubevip_k8s_testing._objects.kinds import Kind
    from kubevip_k8s_testing._objects.requests import Request, Target

#: The metadata fields that an update cannot change.
_SERVER_METADATA = (
    "uid",
    "creationTimestamp",
    "name",
    "namespace",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
    "generation",
)


def record_owners(document: Document, old: Document | None, manager: str) -> None:
    """Update `managedFields` for the annotations: `manager` owns those that differ from `old`. "" means no owner."""
    metadata = metadata_of(document)
    before = mapping((old or {}).get("metadata"))
    if not (manager or before.get("managedFields")):
        return
    now = mapping(metadata.get("annotations"))
    then = mapping(before.get("annotations"))
    owners: dict[str, str] = {
        name.removeprefix("f:"): entry["manager"]
        for entry in before.get("managedFields", ())
        for name in mapping(mapping(entry["fieldsV1"].get("f:metadata")).get("f:annotations"))
    }
    owned: dict[str, Document] = {}
    for name, value in now.items():
        owner = owners.get(name, "") if then.get(name) == value else manager
        if owner:
            owned.setdefault(owner, {})[f"f:{name}"] = {}
    metadata.pop("managedFields", None)
    if owned:
        metadata["managedFields"] = [
            {"manager": owner, "operation": "Update", "fieldsV1": {"f:metadata": {"f:annotations": names}}}
            for owner, names in owned.items()
        ]


def _key(target: Target) -> Key:
    return Key(resource=target.kind.resource, namespace=target.namespace, name=target.name)


def _details(resource: Resource, name: str) -> Document:
    return {"name": name, "group": resource.group, "kind": resource.plural}


def _not_found(resource: Resource, name: str) -> Refusal:
    text = f'{full_name(resource)} "{name}" not found'
    return Refusal(404, "NotFound", text, details=_details(resource, name))


def _conflict(resource: Resource, name: str) -> Refusal:
    return Refusal(
        409,
        "Conflict",
        f'Operation cannot be fulfilled on {full_name(resource)} "{name}": the object has been modified; '
        "please apply your changes to the latest version and try again",
        details=_details(resource, name),
    )


class Objects:
    """The objects of a store, as the API changes them; `on_change` is called with every write."""

    def __init__(self, store: Store, now: Callable[[], datetime], on_change: Callable[[Change], None]) -> None:
        self._store = store
        self._now = now
        self.on_change = on_change
        self._serial = 0  # a counter from which Services get their cluster IPs and node ports

    def write(self, key: Key, document: Document | None) -> None:
        """Store or delete an object, and notify the watches."""
        self.on_change(self._store.write(key, document))

    def put(self, resource: Resource, document: Document) -> Document:
        """Create or replace an object without any check."""
        metadata = metadata_of(document)
        if resource.is_namespaced:
            metadata.setdefault("namespace", "default")
        key = Key(resource=resource, namespace=metadata.get("namespace", ""), name=metadata["name"])
        old = self._store.get(key)
        self._set_server_fields(KINDS[resource], document, old)
        record_owners(document, old, "")
        self.write(key, document)
        return document

    def read(self, target: Target) -> Document:
        """Return a copy of an object.

        :raises Refusal: 404.
        """
        return copy.deepcopy(self._get_existing(target))

    def create(self, target: Target, request: Request) -> Document:
        """Store a new object.

        :raises Refusal: 400, 404 (namespace), 409 (AlreadyExists), 422.
        """
        document = self._decoded(target, request.body)
        resource = target.kind.resource
        metadata = metadata_of(document)
        if metadata.get("resourceVersion"):
            raise bad_request("resourceVersion should not be set on objects to be created")
        if not metadata.get("name") and (prefix := metadata.get("generateName")):
            metadata["name"] = f"{prefix}{uuid.uuid4().hex[:5]}"
        if target.namespace:
            metadata["namespace"] = target.namespace
            if self._store.get(Key(resource=NAMESPACES, name=target.namespace)) is None:
                raise _not_found(NAMESPACES, target.namespace)
        key = Key(resource=resource, namespace=target.namespace, name=metadata.get("name") or "")
        if target.kind.has_status and not target.kind.is_created_with_status:
            document.pop("status", None)
        check(resource, document, None)
        if self._store.get(key) is not None:
            text = f'{full_name(resource)} "{key.name}" already exists'
            raise Refusal(409, "AlreadyExists", text, details=_details(resource, key.name))
        self._set_server_fields(target.kind, document, None)
        if not request.query.get("dryRun"):
            self.write(key, document)
        return copy.deepcopy(document)

    def replace(self, target: Target, request: Request) -> tuple[Document, bool]:
        """Store a whole object, or its status; return it and whether it is new.

        :raises Refusal: 400, 404, 409 (Conflict), 422.
        """
        document = self._decoded(target, request.body)
        name = metadata_of(document).get("name")
        if name != target.name:
            raise bad_request(
                f"the name of the object ({name or ''}) does not match the name on the URL ({target.name})"
            )
        old = self._store.get(_key(target))
        if old is None:
            if not target.kind.is_made_by_put or target.part or metadata_of(document).get("resourceVersion"):
                raise _not_found(target.kind.resource, target.name)
            return self.create(target, request), True
        return self._update(target, request, old, document), False

    def patch(self, target: Target, request: Request) -> tuple[Document, bool]:
        """Change a part of an object; return it and whether it is new (apply alone makes objects).

        :raises Refusal: 400, 404, 409, 415, 422.
        """
        kind = target.kind
        old = self._store.get(_key(target))
        is_apply = request.content_type == APPLY_PATCH
        if is_apply and not request.query.get("fieldManager"):
            raise Refusal(
                422,
                "Invalid",
                'PatchOptions.meta.k8s.io "" is invalid: fieldManager: Required value: is required for apply patch',
            )
        if old is None:
            if not is_apply:
                raise _not_found(kind.resource, target.name)
            names = {"name": target.name} | ({"namespace": target.namespace} if target.namespace else {})
            document = copy.deepcopy(mapping(request.body))
            document["metadata"] = {**(document.get("metadata") or {}), **names}
            return self.create(target, evolve(request, body=document)), True
        changed = patched(request.content_type, old, request.body)
        metadata_of(changed).setdefault("resourceVersion", old["metadata"]["resourceVersion"])
        return self._update(target, request, old, self._decoded(target, changed)), False

    def remove(self, target: Target, request: Request) -> Document:
        """Delete an object, or mark it for deletion while it has finalizers; return the Status or the object.

        :raises Refusal: 404, or 409 when a precondition does not hold.
        """
        old = self._get_existing(target)
        key = _key(target)
        wanted = mapping(mapping(request.body).get("preconditions"))
        for name in ("uid", "resourceVersion"):
            if wanted.get(name) not in (None, old["metadata"][name]):
                raise Refusal(
                    409,
                    "Conflict",
                    f'Operation cannot be fulfilled on {full_name(key.resource)} "{key.name}": the {name} in the '
                    f"precondition ({wanted[name]}) does not match the {name} in record ({old['metadata'][name]})",
                    details=_details(key.resource, key.name),
                )
        if request.query.get("dryRun"):
            return copy.deepcopy(old)
        if old["metadata"].get("finalizers"):
            if "deletionTimestamp" not in old["metadata"]:
                document = copy.deepcopy(old)
                document["metadata"] |= {"deletionTimestamp": self._time(), "deletionGracePeriodSeconds": 0}
                self.write(key, document)
            return self.read(target)
        self.write(key, None)
        if key.resource == NAMESPACES:
            for other in self._store.all_keys():
                if other.namespace == key.name:
                    self.write(other, None)
        details = _details(key.resource, key.name) | {"uid": old["metadata"]["uid"]}
        return {"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "details": details}

    # Private methods

    def _get_existing(self, target: Target) -> Document:
        document = self._store.get(_key(target))
        if document is None:
            raise _not_found(target.kind.resource, target.name)
        return document

    def _time(self) -> str:
        return self._now().strftime("%Y-%m-%dT%H:%M:%SZ")

    def _decoded(self, target: Target, body: object) -> Document:
        """Return a copy of a request's body, after checking that its kind and namespace match the path."""
        resource = target.kind.resource
        if not isinstance(body, dict):
            raise bad_request("the object provided is unrecognized (must be of type object)")
        document = copy.deepcopy(mapping(cast("object", body)))
        api_version = document.get("apiVersion", resource.api_version)
        kind = document.get("kind", resource.kind)
        if (api_version, kind) != (resource.api_version, resource.kind):
            raise bad_request(f"{kind} in version {api_version} cannot be handled as a {resource.kind}")
        document |= {"apiVersion": resource.api_version, "kind": resource.kind}
        namespace = metadata_of(document).get("namespace")
        if target.namespace and namespace and namespace != target.namespace:
            raise bad_request("the namespace of the provided object does not match the namespace sent on the request")
        check_shape(resource, document)
        return document

    def _update(self, target: Target, request: Request, old: Document, document: Document) -> Document:
        kind = target.kind
        resource = target.kind.resource
        version = metadata_of(document).get("resourceVersion")
        if version and version != old["metadata"]["resourceVersion"]:
            raise _conflict(resource, target.name)
        if not version and kind.needs_version:
            raise Refusal(
                422,
                "Invalid",
                f'{full_name(resource)} "{target.name}" is invalid: metadata.resourceVersion: Invalid value: 0: '
                "must be specified for an update",
                details=_details(resource, target.name),
            )
        if kind.has_status:  # a write of the object keeps the status, and the reverse
            unchanged = _without_metadata(old) if target.part == "status" else {"status": old.get("status")}
            document |= copy.deepcopy(unchanged)
            if document.get("status") is None:
                document.pop("status", None)
        check(resource, document, old)
        self._set_server_fields(kind, document, old)
        record_owners(document, old, request.query.get("fieldManager", ""))
        if _same(document, old):  # a write that changes nothing gets no new resourceVersion
            return copy.deepcopy(old)
        if not request.query.get("dryRun"):
            if "deletionTimestamp" in document["metadata"] and not document["metadata"].get("finalizers"):
                self.write(_key(target), None)
            else:
                self.write(_key(target), document)
        return copy.deepcopy(document)

    def _set_server_fields(self, kind: Kind, document: Document, old: Document | None) -> None:
        """Write the fields that only the server writes."""
        resource = kind.resource
        metadata = metadata_of(document)
        document |= {"apiVersion": resource.api_version, "kind": resource.kind}
        if old is None:
            metadata |= {"uid": str(uuid.uuid4()), "creationTimestamp": self._time()}
            if kind.counts_generations:
                metadata["generation"] = 1
        else:
            metadata.update({name: old["metadata"][name] for name in _SERVER_METADATA if name in old["metadata"]})
            if kind.counts_generations and _without_metadata(document) != _without_metadata(old):
                metadata["generation"] = old["metadata"].get("generation", 1) + 1
            if resource.kind == "Service":  # assigned once
                for name in ("clusterIP", "clusterIPs"):
                    if name in old.get("spec", {}):
                        document.setdefault("spec", {}).setdefault(name, old["spec"][name])
        self._serial += 1
        complete(resource, document, self._serial)


def _without_metadata(document: Document) -> Document:
    return {name: value for name, value in document.items() if name not in ("metadata", "status")}


def _same(document: Document, old: Document) -> bool:
    version = {"resourceVersion": old["metadata"]["resourceVersion"]}
    return document | {"metadata": document["metadata"] | version} == old
