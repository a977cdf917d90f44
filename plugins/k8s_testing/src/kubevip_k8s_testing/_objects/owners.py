"""Records in `metadata.managedFields` which manager wrote an annotation. Other fields are not modelled."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kubevip_k8s_testing._objects.document import mapping, metadata_of

if TYPE_CHECKING:
    from kubevip_k8s_testing._objects.document import Document


def record_owners(document: Document, old: Document | None, manager: str) -> None:
    """Give the annotations that differ from `old` to `manager`; "": to nobody who is recorded."""
    metadata, before = metadata_of(document), mapping((old or {}).get("metadata"))
    if not (manager or before.get("managedFields")):
        return
    now, then = mapping(metadata.get("annotations")), mapping(before.get("annotations"))
    owners: dict[str, str] = {
        name.removeprefix("f:"): entry["manager"]
        for entry in before.get("managedFields", ())
        for name in mapping(mapping(entry["fieldsV1"].get("f:metadata")).get("f:annotations"))
    }
    owned: dict[str, Document] = {}
    for name, value in now.items():
        if owner := owners.get(name, "") if then.get(name) == value else manager:
            owned.setdefault(owner, {})[f"f:{name}"] = {}
    metadata.pop("managedFields", None)
    if owned:
        metadata["managedFields"] = [
            {"manager": owner, "operation": "Update", "fieldsV1": {"f:metadata": {"f:annotations": names}}}
            for owner, names in owned.items()
        ]
