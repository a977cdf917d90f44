"""Reads what a Service asks for, and what it was given before.

The addresses of a Service stand in a condition of its status, "kubevip.io/Allocated". A user who may write Services can
ask for any address in the annotation or the specification, but cannot write the status: an address in the status was
given.
"""

from __future__ import annotations

from ipaddress import ip_address
from types import MappingProxyType
from typing import TYPE_CHECKING

from attrs import field, frozen

from kubevip_k8s import as_mapping, as_sequence, as_text
from kubevip_k8s.pools import ALLOCATED, allocated_addresses

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from kubevip import IPAddress
    from kubevip_k8s import JsonObject, Key

PREFIX = "kube-vip.io/"
ADDRESSES, INTERFACE, IGNORE = f"{PREFIX}loadbalancerIPs", f"{PREFIX}serviceInterface", f"{PREFIX}ignore"
#: Kubernetes' own name for what a cloud provider has to do before a Service is gone; kube-vip's writes it, too.
FINALIZER = "service.kubernetes.io/load-balancer-cleanup"

#: More addresses than a dual-stack Service can use are a mistake.
MOST_ADDRESSES = 16

_NOTHING: Mapping[str, object] = MappingProxyType({})

#: Protocol and number: ("TCP", 80).
Port = tuple[str, int]


@frozen(kw_only=True)
class Rules:
    """Which Services are ours: those of the class, and those without one unless `only_class`."""

    load_balancer_class: str = "kube-vip.io/kube-vip-class"
    only_class: bool = False


@frozen(kw_only=True)
class Claim:
    """The fields of a Service that the allocator needs.

    `is_ours`: it is for us to care for; unless `is_deleted`, it wants addresses. `versions` are the families that it
    wants, none if it does not say; `needs_all`: all of them or nothing. `asked` are the addresses that somebody wrote
    into it, and `given` those that it has been given; `before` are those of an earlier cloud provider, which it gets
    again if it can. `elsewhere` are addresses that it uses without us.

    The other fields are needed to write: the version of the object, and its current values.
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
    ports: tuple[Port, ...] = ()
    asked: tuple[IPAddress, ...] = ()
    asked_badly: str = ""
    given: tuple[IPAddress, ...] = ()
    before: tuple[IPAddress, ...] = ()
    elsewhere: tuple[IPAddress, ...] = ()
    annotation: str = ""
    specified: str = ""
    interface: str = ""
    finalizers: tuple[str, ...] = ()
    conditions: tuple[JsonObject, ...] = field(default=(), repr=False)

    @property
    def is_served(self) -> bool:
        """Whether it wants addresses from us, now."""
        return self.is_ours and not self.is_deleted

    @property
    def name(self) -> str:
        """Namespace and name: "shop/web"."""
        return "/".join(self.key)

    @property
    def rank(self) -> tuple[str, Key]:
        """The order in which Services get addresses: the oldest first."""
        return self.created, self.key

    @property
    def condition(self) -> Mapping[str, object]:
        """Our own condition; empty where there is none."""
        return next((it for it in self.conditions if it.get("type") == ALLOCATED), _NOTHING)


def read_claim(service: JsonObject, rules: Rules) -> Claim:
    """Return what is kept of a Service, whatever its type."""
    metadata, spec, status = (as_mapping(service.get(part)) for part in ("metadata", "spec", "status"))
    annotations = as_mapping(metadata.get("annotations"))
    is_deleted = bool(metadata.get("deletionTimestamp"))
    is_ours = _is_ours(spec, annotations, rules)
    annotation, specified = as_text(annotations.get(ADDRESSES)).strip(), as_text(spec.get("loadBalancerIP")).strip()
    conditions = tuple(as_mapping(it) for it in as_sequence(status.get("conditions")))
    given = tuple(read_addresses(allocated_addresses(service).split(",")))
    asked, asked_badly = _asked(annotation, specified, given) if is_ours else ((), "")
    return Claim(
        key=(as_text(metadata.get("namespace")), as_text(metadata.get("name"))),
        uid=as_text(metadata.get("uid")),
        created=as_text(metadata.get("creationTimestamp")),
        version=as_text(metadata.get("resourceVersion")),
        is_ours=is_ours,
        is_deleted=is_deleted,
        versions=tuple({"IPv4": 4, "IPv6": 6}.get(as_text(it), 4) for it in as_sequence(spec.get("ipFamilies"))),
        needs_all=spec.get("ipFamilyPolicy") == "RequireDualStack",
        is_local=spec.get("externalTrafficPolicy") == "Local",
        ports=tuple(_ports(spec)),
        asked=asked,
        asked_badly=asked_badly,
        given=given,
        elsewhere=tuple(
            address
            for address in _elsewhere(spec, status, is_ours=is_ours or bool(given))
            if address not in (*given, *asked)
        ),
        annotation=annotation,
        specified=specified,
        interface=as_text(annotations.get(INTERFACE)).strip(),
        finalizers=tuple(as_text(it) for it in as_sequence(metadata.get("finalizers"))),
        conditions=conditions,
    )


def show_addresses(addresses: tuple[IPAddress, ...]) -> str:
    """Write addresses as they stand in the annotation and in the condition."""
    return ",".join(map(str, addresses))


def _is_ours(spec: JsonObject, annotations: JsonObject, rules: Rules) -> bool:
    if spec.get("type") != "LoadBalancer" or as_text(annotations.get(IGNORE)).strip().lower() == "true":
        return False
    wanted = as_text(spec.get("loadBalancerClass"))
    return wanted == rules.load_balancer_class if wanted else not rules.only_class


def _ports(spec: JsonObject) -> Iterator[Port]:
    for port in map(as_mapping, as_sequence(spec.get("ports"))):
        if isinstance(number := port.get("port"), int):
            yield as_text(port.get("protocol")) or "TCP", number


def _asked(annotation: str, specified: str, given: tuple[IPAddress, ...]) -> tuple[tuple[IPAddress, ...], str]:
    """Return the addresses that somebody asks for, and what is wrong with what is written.

    The given addresses stand in both places, too. Any other address was written by somebody else, and the annotation
    comes first: it has room for both families.
    """
    for where, text in ((f"annotation {ADDRESSES}", annotation), ("spec.loadBalancerIP", specified)):
        parts = [part.strip() for part in text.split(",") if part.strip()]
        if len(parts) > MOST_ADDRESSES:
            return (), f"{where}: expected at most {MOST_ADDRESSES} addresses, got {len(parts)}"
        asked: dict[IPAddress, None] = {}
        for part in parts:
            try:
                asked[ip_address(part)] = None
            except ValueError:
                return (), f'{where}: expected an IPv4 or IPv6 address, got "{part[:80]}"'
        if asked and not asked.keys() <= set(given):
            return tuple(asked), ""
    return (), ""


def _elsewhere(spec: JsonObject, status: JsonObject, *, is_ours: bool) -> Iterator[IPAddress]:
    yield from read_addresses(map(as_text, as_sequence(spec.get("externalIPs"))))
    if not is_ours:  # another load balancer's
        ingress = as_sequence(as_mapping(status.get("loadBalancer")).get("ingress"))
        yield from read_addresses(as_text(as_mapping(it).get("ip")) for it in ingress)


def read_addresses(texts: Iterable[str]) -> Iterator[IPAddress]:
    """Yield the addresses among texts that others wrote; skip any text that is no address."""
    for text in texts:
        try:
            yield ip_address(text.strip())
        except ValueError:
            continue
