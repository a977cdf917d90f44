"""Describes and tests the VRRP configuration for the commands `kubevip check`, `plan` and `doctor`.

`describe` says what each virtual router would send and which firewall rules it needs, and finds mistakes in the keys.
`examine` listens on the network, and compares the peers' advertisements with this node's. Their `Outlook` argument has
the facts to work from: the configured virtual IPs, this machine's interfaces, and the status of the daemon if one runs.
"""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING

from anyio import create_task_group, move_on_after

from kubevip import Description, Finding, Machine, Opening, Place, Problem, Severity
from kubevip.errors import NotPermittedError
from kubevip.status import problems_of
from kubevip_election_vrrp._config import DEFAULT_PRIORITY
from kubevip_election_vrrp._network.link import Link
from kubevip_election_vrrp._password import PASSWORD_BYTES
from kubevip_election_vrrp._port import Network, Port
from kubevip_election_vrrp._protocol.router import weigh
from kubevip_election_vrrp._site import NoSite, find_site, list_addresses

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from kubevip import Outlook, VirtualIP
    from kubevip_election_vrrp._config import RouterConfig, VrrpConfig
    from kubevip_election_vrrp._password import Password

#: `doctor` listens for two advertisements, at keepalived's default or the configured interval, within its time limit.
_MIN_LISTENING_SECONDS = 2.2
_MAX_LISTENING_SECONDS = 12.0


def describe(config: VrrpConfig, outlook: Outlook) -> Description:
    """Describe each router's advertisements, and the problems of the keys."""
    member = config.member(outlook.node_name)
    priority = weigh(config.priority_of(member), weight=config.weight)
    note = " before `prefer`" if member is None or member.priority is None else ""
    lines = [f"VRRP version {config.version} every {config.interval_seconds:g} s, priority {priority}{note}"]
    firewall = list[str]()
    openings = list[Opening]()
    problems = [*_check_groups(config, outlook), *_check_priorities(config, outlook), *_check_password(config, outlook)]
    for index, router in enumerate(config.all_routers):
        path = ("routers", index) if config.routers else ()
        vips = _vips_of(router, outlook)
        listed = list_addresses(router, config, vips, outlook.machine)
        if config.version == 2 and listed and listed[0].version == 6 and not config.routers:
            problems.append(_problem("version 2 has no IPv6; use version 3", "version"))
        if listed and listed[0].version == 6 and config.interval_seconds > 40:
            problems.append(_problem("IPv6 needs version 3, whose interval is 40 s at most", "interval"))
        unknown = {it.packed for it in router.addresses} - {it.address.packed for it in vips}
        if unknown:
            address = next(it for it in router.addresses if it.packed in unknown)
            problems.append(
                _warning(f"{address} is not a virtual IP of the group, so no node holds it", *path, "addresses")
            )

        try:
            site = find_site(router, config, vips, outlook.machine)
        except NoSite as error:
            problems.append(_warning(f"{error}; {outlook.node_name} will not take part", *path, "interface"))
            continue
        shown = " ".join(map(str, listed)) if len(listed) <= 4 else f"{len(listed)} addresses"
        to = ", ".join(map(str, site.destinations))
        lines.append(f"router {router.id} on {site.device}: {site.source} to {to}, lists {shown or 'no address'}")
        sender = f"from {to}" if site.peers else f"to {to}"
        firewall.append(f"in and out IP protocol 112 (VRRP) on {site.device}, {sender}")
        own = (site.source,) if site.peers else site.destinations
        openings.append(
            Opening(purpose="the election", protocol="vrrp", sources=site.peers, destinations=own, device=site.device)
        )
    return Description(lines=tuple(lines), firewall=tuple(firewall), problems=tuple(problems), openings=tuple(openings))


def _check_groups(config: VrrpConfig, outlook: Outlook) -> Iterator[Problem]:
    groups = list(dict.fromkeys(vip.group for vip in outlook.vips))
    if len(groups) > 1 and not config.all_routers[0].group:
        yield _problem(
            f"one router elects for one group, and there are {groups[0]!r} and {groups[1]!r}: give all virtual IPs the "
            "same `group`, or write `routers` with an `id` and a `group` each"
        )
    for group in groups:
        if not config.routers_of(group):
            yield _problem(f"no router is configured for group {group!r}: add one", "routers")


def _check_priorities(config: VrrpConfig, outlook: Outlook) -> Iterator[Problem]:
    warning = config.explain_non_member(outlook.node_name)
    if warning:
        yield _warning(warning, "members")
    # A priority such as 150 is meant to beat the default, but `init --pair` raises that default.
    outranked = next((it for it in config.members if DEFAULT_PRIORITY < config.priority_of(it) < config.priority), None)
    plain = next((it for it in config.members if it.priority is None), None)
    if outranked and plain:
        yield _warning(
            f"{plain.name} outranks {outranked.name}, because it has the election's priority {config.priority}; "
            "give each member a `priority`, or give none and use the group's `prefer`",
            "members",
        )
    if config.weight and len(config.members) > 1:
        best, second, *_ = sorted((config.priority_of(it) for it in config.members), reverse=True)
        unfit = weigh(best, weight=config.weight, passes_checks=False)
        fit = weigh(second, weight=config.weight)
        if unfit >= fit:
            yield _warning(
                f"a failed check moves nothing: the best member keeps priority {unfit}, and the next has "
                f"{fit}; remove `weight`",
                "weight",
            )


def _check_password(config: VrrpConfig, outlook: Outlook) -> Iterator[Problem]:
    key = "password" if config.password_file is None else "passwordFile"
    problems = outlook.try_file(key, config.password_file, lambda _: config.read_password())
    if problems:
        yield from problems
        return
    password = config.read_password()
    if password.saved != password.text:
        yield _warning(
            "the file has a byte-order mark, so keepalived ignores this node's first advertisements; "
            "save it as UTF-8 without the mark, once all nodes run this version of kubevip",
            key,
        )
    if len(password.text) > PASSWORD_BYTES:
        yield _warning(f"only its first {PASSWORD_BYTES} bytes are used, as by keepalived", key)


async def examine(config: VrrpConfig, outlook: Outlook) -> Sequence[Finding]:
    """Listen for the advertisements of each router, and compare them with those that this node would send."""
    findings: list[Finding] = []
    known = {(it.kind, it.objects) for it in problems_of(outlook.status or {})}  # `doctor` lists the daemon's problems
    seconds = min(max(2.2 * config.interval_seconds, _MIN_LISTENING_SECONDS), _MAX_LISTENING_SECONDS)

    async def read_machine() -> Machine:
        return outlook.machine

    async def listen(router: RouterConfig, password: Password) -> None:
        with closing(Port(router, config, password, Network(read_machine=read_machine, open_link=Link))) as port:
            port.logs_problems = False
            port.set_vips(_vips_of(router, outlook))
            try:
                await port.open()
            except NotPermittedError:
                findings.append(Finding(fact=f"router {router.id}: this user may not listen for advertisements"))
                return
            heard: dict[object, int] = {}
            with move_on_after(seconds if port.is_up() else 0):
                await port.run(
                    lambda: heard.update((source, advertisement.priority) for source, advertisement in port.receive())
                )
            problems = port.problems()
            if problems:
                findings.extend(
                    Finding(fact=it.message, consequence=it.consequence, remedy=it.remedy)
                    for it in problems
                    if (it.kind, it.objects) not in known
                )
            elif heard:
                senders = ", ".join(f"{source} (priority {priority})" for source, priority in heard.items())
                findings.append(Finding(fact=f"router {router.id}: the advertisements of {senders} match this file"))
            elif not any(kind == "vrrp-mismatch" and str(router.id) in objects for kind, objects in known):
                # A keepalived that drops this node's advertisements sends nothing for seconds, even as the master.
                findings.append(Finding(fact=f"router {router.id}: no peer advertises; only a holder does"))

    try:
        password = config.read_password()
    except OSError:  # `describe` has warned of it
        return ()
    async with create_task_group() as tg:
        for router in config.all_routers:
            tg.start_soon(listen, router, password)
    return sorted(findings, key=lambda it: it.fact)


def _vips_of(router: RouterConfig, outlook: Outlook) -> list[VirtualIP]:
    return [vip for vip in outlook.vips if router.group in ("", vip.group)]


def _problem(message: str, *path: str | int, severity: Severity = Severity.ERROR) -> Problem:
    return Problem(place=Place(file="", path=path), message=message, severity=severity)


def _warning(message: str, *path: str | int) -> Problem:
    return _problem(message, *path, severity=Severity.WARNING)
