"""Reads which addresses a Service asks for, and which addresses it has been allocated.

`read_claim` reduces a Kubernetes Service to a `Claim`, from which the allocator decides on the Service's addresses.

The allocated addresses are stored in the status condition "kubevip.io/Allocated". A user who may edit Services can ask
for any address in an annotation or in the spec, but cannot write the status. So an address in the status can be
trusted. The API server records who wrote each field (`managedFields`), which tells a user's request from a value that
kubevip wrote.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip_k8s import as_mapping, as_sequence, as_text
from kubevip_k8s.fields import inner, key_of, objects, texts, version_of
from kubevip_k8s.options import POOL_INTERFACE
from kubevip_k8s.pools import (
    ALLOCATED,
    ASKED_ADDRESSES,
    ASKED_POOL,
    BY_DHCP,
    IN_USE,
    OF_NODES,
    SHARING_KEY,
    allocated_addresses,
    condition_of,
    find_annotation,
    ingress_addresses,
    is_for_class,
    labels_of,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip import IPAddress
    from kubevip_k8s import JsonObject, Key

PREFIX = "kube-vip.io/"
ADDRESSES = f"{PREFIX}loadbalancerIPs"
INTERFACE = f"{PREFIX}serviceInterface"
#: The annotation in which the source records the addresses that it wrote into the status: "ADDRESS,... SOURCE".
STATUS_WRITTEN = "kubevip.io/status-written"
#: Kubernetes' own finalizer for a cloud provider's clean-up. kube-vip's provider writes it, and earlier releases did.
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"

#: The field that earlier releases wrote an address into.
SPECIFIED = "spec.loadBalancerIP"

#: The fields that both kubevip and users or other controllers write, each with its path in `managedFields`.
_SHARED_FIELDS = {
    ADDRESSES: ("f:metadata", "f:annotations", f"f:{ADDRESSES}"),
    INTERFACE: ("f:metadata", "f:annotations", f"f:{INTERFACE}"),
    FINALIZER: ("f:metadata", "f:finalizers", f'v:"{FINALIZER}"'),
    SPECIFIED: ("f:spec", "f:loadBalancerIP"),
}

#: The name by which the server records kubevip's writes. Without a `fieldManager` it takes the same from User-Agent.
MANAGER = "kubevip"

#: The maximum number of addresses that are read from one field that users can write.
MAX_ADDRESSES = 16


#: Protocol and number: ("TCP", 80).
Port = tuple[str, int]


@frozen(kw_only=True)
class Rules:
    """Selects the Services to serve: those of `load_balancer_class`, and unless `only_class` those without a class."""

    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    only_class: bool = False


@frozen(kw_only=True)
class Claim:
    """The fields of a Service that the allocator needs.

    The fields from `annotation` on, and `version`, are current values that are needed to build a patch.

    :param is_ours: this provider is responsible for the Service. Unless `is_deleted`, the Service needs addresses.
    :param versions: the IP families that the Service needs. Empty if it does not specify them.
    :param needs_all: the Service needs an address of every family, or else gets none.
    :param is_local: the Service has `externalTrafficPolicy: Local`.
    :param pool: the name of the pool that the Service asks for.
    :param sharing_key: Services with the same key may share an address.
    :param asked: the same as `requested`, but only while the Service lacks one of those addresses.
    :param requested: the addresses that a user wrote into the Service.
    :param request_problem: why the user's request is invalid, or "" if it is valid.
    :param given: the addresses that this provider has allocated.
    :param inherited: before the first allocation, the addresses that another load balancer left in the status. The
        Service keeps them.
    :param listed_before: the addresses that an earlier cloud provider recorded for the Service in the namespace's
        ConfigMap. The Service gets them again if possible.
    :param in_use: allocated addresses that another machine answers for.
    :param of_nodes: allocated addresses that are nodes' own.
    :param elsewhere: the addresses that another load balancer serves for the Service.
    :param external: the Service's `externalIPs`.
    :param was_served: a load balancer has written addresses into the Service's status.
    :param written: the annotations and finalizers that only kubevip has written.
    """

    key: Key
    uid: str
    created: str = ""
    version: str = ""
    is_ours: bool = True
    is_deleted: bool = False
    versions: tuple[int, ...] = ()
    needs_all: bool = False
    is_local: bool = False
    selector: frozenset[tuple[str, str]] = frozenset()
    labels: Mapping[str, str] = field(factory=dict[str, str])
    ports: tuple[Port, ...] = ()
    pool: str = ""
    sharing_key: str = ""
    asked: tuple[IPAddress, ...] = ()
    request_problem: str = ""
    requested: tuple[IPAddress, ...] = ()
    given: tuple[IPAddress, ...] = ()
    inherited: tuple[IPAddress, ...] = ()
    listed_before: tuple[IPAddress, ...] = ()
    in_use: tuple[IPAddress, ...] = ()
    of_nodes: tuple[IPAddress, ...] = ()
    elsewhere: tuple[IPAddress, ...] = ()
    external: tuple[IPAddress, ...] = ()
    was_served: bool = False
    annotation: str = ""
    named_interface: str = ""
    pool_interface: str | None = None
    written: tuple[str, ...] = ()
    finalizers: tuple[str, ...] = ()
    conditions: tuple[JsonObject, ...] = field(default=(), repr=False)

    @property
    def is_served(self) -> bool:
        """Whether the Service wants addresses from us, now."""
        return self.is_ours and not self.is_deleted

    @property
    def current(self) -> tuple[IPAddress, ...]:
        """The addresses in the Service's status."""
        return self.given or self.inherited

    @property
    def interface(self) -> str:
        """The interface that the Service names, else the one that was noted for its pool; "" for any."""
        return self.named_interface or self.pool_interface or ""

    @property
    def namespace(self) -> str:
        """The namespace of the Service."""
        namespace, _ = self.key
        return namespace

    @property
    def name(self) -> str:
        """Namespace and name: "shop/web"."""
        return "/".join(self.key)

    @property
    def age_order(self) -> tuple[str, Key]:
        """The order in which Services get addresses: the oldest first."""
        return self.created, self.key

    @property
    def condition(self) -> Mapping[str, object]:
        """Our own condition; empty where there is none."""
        return next((it for it in self.conditions if it.get("type") == ALLOCATED), as_mapping(None))


def read_claim(service: JsonObject, rules: Rules) -> Claim:
    """Return the `Claim` of a Service of any type."""
    metadata, spec, status = (as_mapping(service.get(part)) for part in ("metadata", "spec", "status"))
    annotations = as_mapping(metadata.get("annotations"))
    is_deleted = bool(metadata.get("deletionTimestamp"))
    annotation = as_text(annotations.get(ADDRESSES)).strip()
    written = written_by_kubevip(metadata)
    conditions = tuple(objects(status, "conditions"))
    given = tuple(read_addresses(allocated_addresses(service).split(",")))
    shown = ingress_addresses(service)
    where, request = _find_request(service, annotation, written)

    is_ours = is_for_class(service, rules.load_balancer_class, only_class=rules.only_class)
    is_ours = is_ours and BY_DHCP not in map(str.strip, request.split(","))
    inherited = shown if is_ours and not given else ()
    asked, request_problem = _asked(where, request, given or inherited) if is_ours else ((), "")
    in_use = read_addresses(as_text(condition_of(service, IN_USE).get("message")).split(","))
    return Claim(
        key=key_of(service),
        uid=as_text(metadata.get("uid")),
        created=as_text(metadata.get("creationTimestamp")),
        version=version_of(service),
        is_ours=is_ours,
        is_deleted=is_deleted,
        versions=tuple({"IPv4": 4, "IPv6": 6}.get(as_text(it), 4) for it in as_sequence(spec.get("ipFamilies"))),
        needs_all=spec.get("ipFamilyPolicy") == "RequireDualStack",
        is_local=spec.get("externalTrafficPolicy") == "Local",
        selector=frozenset(labels_of(spec, "selector").items()),
        labels=labels_of(metadata, "labels") if is_ours else {},
        ports=tuple(_ports(spec)),
        pool=find_annotation(service, ASKED_POOL)[1],
        sharing_key=find_annotation(service, SHARING_KEY)[1],
        asked=asked,
        request_problem=request_problem,
        requested=tuple(read_addresses(request.split(",")[:MAX_ADDRESSES])),
        given=given,
        inherited=inherited,
        in_use=tuple(address for address in in_use if address in given and address not in shown),
        of_nodes=tuple(read_addresses(as_text(condition_of(service, OF_NODES).get("message")).split(","))),
        elsewhere=() if is_ours or given else shown,
        external=tuple(read_addresses(texts(spec, "externalIPs")[:MAX_ADDRESSES])),
        was_served=bool(shown) or STATUS_WRITTEN in annotations,  # another controller may have emptied the status
        annotation=annotation,
        named_interface=as_text(annotations.get(INTERFACE)).strip(),
        pool_interface=as_text(annotations[POOL_INTERFACE]).strip() if POOL_INTERFACE in annotations else None,
        written=written,
        finalizers=tuple(texts(metadata, "finalizers")),
        conditions=conditions,
    )


def _find_request(service: JsonObject, annotation: str, written: tuple[str, ...]) -> tuple[str, str]:
    """Return the name and the text of the field in which a user requests addresses. The text is "" if there is none.

    :param annotation: the value of the annotation `ADDRESSES`.
    :param written: the fields that kubevip wrote itself, which are therefore no request.
    """
    if annotation and ADDRESSES not in written:
        return f"annotation {ADDRESSES}", annotation
    name, request = find_annotation(service, ASKED_ADDRESSES)
    if request or SPECIFIED in written:
        return f"annotation {name}", request
    return SPECIFIED, as_text(inner(service, "spec").get("loadBalancerIP")).strip()


def show_addresses(addresses: tuple[IPAddress, ...]) -> str:
    """Join addresses in the form of the annotation and the condition."""
    return ",".join(map(str, addresses))


def _ports(spec: JsonObject) -> Iterator[Port]:
    for port in objects(spec, "ports"):
        if isinstance(number := port.get("port"), int):
            yield as_text(port.get("protocol")) or "TCP", number


def written_by_kubevip(metadata: JsonObject) -> tuple[str, ...]:
    """Return the fields among `_SHARED_FIELDS` that kubevip wrote, and that no other manager has set since."""
    return tuple(name for name, path in _SHARED_FIELDS.items() if is_ours_alone(metadata, *path))


def is_ours_alone(metadata: JsonObject, *path: str) -> bool:
    """Return whether kubevip is the only manager of the field with this path in `managedFields`."""
    entries = objects(metadata, "managedFields")
    return {it.get("manager") for it in entries if path[-1] in inner(it, "fieldsV1", *path[:-1])} == {MANAGER}


def _asked(where: str, text: str, current: tuple[IPAddress, ...]) -> tuple[tuple[IPAddress, ...], str]:
    """Return the addresses that a user asks for, none if the Service has them; and the request's problem."""
    parts = [part.strip() for part in text.split(",") if part.strip()]
    too_many = f"{where}: expected at most one IPv4 and one IPv6 address, got {len(parts)}"
    if len(parts) > MAX_ADDRESSES:
        return (), too_many
    asked: dict[IPAddress, None] = {}
    for part in parts:
        try:
            asked[ip_address(part)] = None
        except ValueError:
            return (), f'{where}: expected an IPv4 or IPv6 address, got "{part[:80]}"'
    if asked.keys() <= set(current):
        return (), ""
    if len({address.version for address in asked}) < len(asked):
        return (), too_many
    return tuple(asked), ""


def read_addresses(written: Iterable[str]) -> Iterator[IPAddress]:
    """Yield the addresses among texts that others wrote; skip any text that is no address."""
    for text in written:
        try:
            yield ip_address(text.strip())
        except ValueError:
            continue
