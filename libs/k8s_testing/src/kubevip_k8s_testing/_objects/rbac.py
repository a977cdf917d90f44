"""Decides in the fake Kubernetes API server whether a user may send a request.

It evaluates the stored roles and bindings as the real RBAC authorizer does, so that tests notice a permission that
kubevip's manifests lack. Aggregated roles are not modelled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import frozen

from kubevip_k8s_testing._objects.document import Document
from kubevip_k8s_testing._objects.kinds import CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES
from kubevip_k8s_testing._objects.status import Refusal
from kubevip_k8s_testing._objects.store import Key

if TYPE_CHECKING:
    from collections.abc import Iterator

    from kubevip_k8s_testing._objects.store import Store

#: The members of this group have all permissions.
MASTERS = "system:masters"
#: The paths that any client may read.
PUBLIC_PATHS = ("/healthz", "/livez", "/readyz", "/version")
_DISCOVERY_PATHS = ("/api", "/apis", "/openapi")


@frozen(kw_only=True)
class User:
    """The user that sends a request."""

    name: str
    groups: tuple[str, ...] = ()


ADMIN = User(name="kubernetes-admin", groups=(MASTERS, "system:authenticated"))
ANONYMOUS = User(name="system:anonymous", groups=("system:unauthenticated",))


def service_account(namespace: str, name: str) -> User:
    """Return the user that a service account is."""
    groups = ("system:serviceaccounts", f"system:serviceaccounts:{namespace}", "system:authenticated")
    return User(name=f"system:serviceaccount:{namespace}:{name}", groups=groups)


@frozen(kw_only=True)
class Attempt:
    """The access to authorize: a verb on a resource, or on another path ("/metrics")."""

    verb: str
    group: str = ""
    resource: str = ""  # "services", "services/status"
    namespace: str = ""
    name: str = ""
    path: str = ""


def _applies(subject: Document, user: User, namespace: str) -> bool:
    """Return whether a subject of a binding in `namespace` means `user`."""
    match subject.get("kind"):
        case "User":
            return subject.get("name") == user.name
        case "Group":
            return subject.get("name") in user.groups
        case "ServiceAccount":
            owner = subject.get("namespace") or namespace
            return service_account(owner, str(subject.get("name"))).name == user.name
        case _:
            return False


def _rules(store: Store, user: User, namespace: str) -> Iterator[Document]:
    """Yield the rules of all roles that are bound to `user`, cluster-wide or in `namespace`."""
    for key in store.all_keys():
        if key.resource == CLUSTER_ROLE_BINDINGS or (
            key.resource == ROLE_BINDINGS and namespace == key.namespace != ""
        ):
            binding = store.get(key) or {}
            if any(_applies(subject, user, key.namespace) for subject in binding.get("subjects") or ()):
                reference = binding["roleRef"]
                if reference.get("kind") == "ClusterRole":
                    role = store.get(Key(resource=CLUSTER_ROLES, name=reference["name"]))
                else:
                    role = store.get(Key(resource=ROLES, namespace=key.namespace, name=reference["name"]))
                yield from (role or {}).get("rules") or ()


def _permits(rule: Document, attempt: Attempt) -> bool:
    if not {"*", attempt.verb} & set(rule.get("verbs") or ()):
        return False
    if attempt.path:
        urls: list[str] = rule.get("nonResourceURLs") or []
        return any(
            url in ("*", attempt.path) or (url[-1:] == "*" and attempt.path.startswith(url[:-1])) for url in urls
        )
    names = rule.get("resourceNames") or ()
    return (
        bool({"*", attempt.group} & set(rule.get("apiGroups") or ()))
        and bool({"*", attempt.resource, f"*/{attempt.resource.partition('/')[2]}"} & set(rule.get("resources") or ()))
        and (not names or attempt.name in names)
    )


def is_permitted(store: Store, user: User, attempt: Attempt) -> bool:
    """Return whether `user` has permission for `attempt`."""
    if MASTERS in user.groups:
        return True
    if attempt.path:
        if attempt.path.startswith(PUBLIC_PATHS):
            return True
        if attempt.path.startswith(_DISCOVERY_PATHS) and "system:authenticated" in user.groups:
            return True
    if attempt.group == "authorization.k8s.io" and "system:authenticated" in user.groups:
        return True
    return any(_permits(rule, attempt) for rule in _rules(store, user, attempt.namespace))


def forbidden(user: User, attempt: Attempt) -> Refusal:
    """Return the refusal: it names the user, the verb and the object, in the real server's words."""
    if attempt.path:
        return Refusal(403, "Forbidden", f'forbidden: User "{user.name}" cannot {attempt.verb} path "{attempt.path}"')
    plural = attempt.resource.partition("/")[0]
    full = f"{plural}.{attempt.group}" if attempt.group else plural
    subject = f'{full} "{attempt.name}"' if attempt.name else full
    place = f'in the namespace "{attempt.namespace}"' if attempt.namespace else "at the cluster scope"
    return Refusal(
        403,
        "Forbidden",
        f'{subject} is forbidden: User "{user.name}" cannot {attempt.verb} resource "{attempt.resource}" '
        f'in API group "{attempt.group}" {place}',
        details={"name": attempt.name, "group": attempt.group, "kind": plural},
    )
