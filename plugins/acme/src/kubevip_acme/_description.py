"""Says what the agent would do, and what the configuration lacks for it. It never contacts the CA."""

from __future__ import annotations

from typing import TYPE_CHECKING

from attrs import evolve

from kubevip import Description, Place, Problem, Severity, make_tls_context
from kubevip.status import list_some, redact
from kubevip_keeper.secret_files import read_secret
from kubevip_observing.commands import validation

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from kubevip import LoadBalancer, Outlook
    from kubevip_acme._config import AcmeConfig

HTTP_PORT = 80
_STAGING = "https://acme-staging-v02.api.letsencrypt.org/directory"


def describe(config: AcmeConfig, outlook: Outlook) -> Description:
    """Return the description for `kubevip check` and `plan`."""
    problems = [
        *outlook.try_file("caFile", config.ca_file, lambda file: make_tls_context(ca_file=file)),
    ]
    if config.group is None and outlook.vips:
        problems.append(_problem(f"only one node may order the certificates: add `group: {outlook.vips[0].group}`"))
    problems += _find_obstacles_to_sharing(config, outlook)
    if config.external_account is not None:
        file = config.external_account.hmac_key_file
        problems += _below("externalAccount", outlook.try_file("hmacKeyFile", file, read_secret))
    # The daemon leaves out an address from DHCP, with its load balancers, when it validates a file.
    has_address = config.group is None or any(vip.group == config.group for vip in outlook.vips)
    if has_address or outlook.asker != "daemon":
        problems += _find_missing_balancers(config, outlook)
    if config.dns is not None:
        problems += _below("dns", validation.describe(config.dns, outlook).problems)
    if config.directory == _STAGING:
        message = (
            "all sites get certificates that no browser trusts: use the staging CA only while you have no visitors"
        )
        problems.append(_problem(message, "directory", severity=Severity.WARNING))
    challenge = "HTTP-01" if config.dns is None else "DNS-01"
    return Description(
        lines=(f"certificates for {list_some(sorted(config.hosts))}, by {challenge}",),
        firewall=(f"out to {redact(config.directory)}",),
        problems=tuple(problems),
    )


def _find_obstacles_to_sharing(config: AcmeConfig, outlook: Outlook) -> Iterator[Problem]:
    """Yield why the members that the group's election lists would not get the certificates."""
    provider, election = outlook.elections.get(config.group or "", ("", None))
    count = len(getattr(election, "members", ()))
    if count < 2:
        return
    channel = outlook.observers.get("cluster")
    if channel is None:
        remedy = "add the observer `cluster` on all of them"
    elif provider == "raft" or getattr(channel, "members", None) or getattr(channel, "ca_key", None):
        return
    else:  # only raft tells the observer its members
        remedy = "list them in the `members` of the observer `cluster`, too"
    message = f"the {count} members cannot share the certificates, so HTTPS would fail after a failover: {remedy}"
    # A daemon serves what it can. Its status reports the problem.
    yield _problem(message, severity=Severity.WARNING if outlook.asker == "daemon" else Severity.ERROR)


def _find_missing_balancers(config: AcmeConfig, outlook: Outlook) -> Iterator[Problem]:
    if config.dns is None:
        yield from _find_obstacles_to_http(config, outlook)
    settings = (getattr(it, "tls", None) for balancer in outlook.load_balancers for it in balancer.options.values())
    if not any(getattr(it, "automatic_certificates", False) for it in settings):
        message = "no load balancer serves these certificates: give one `tls: {automaticCertificates: true}`"
        yield _problem(message, severity=Severity.WARNING)


def _find_obstacles_to_http(config: AcmeConfig, outlook: Outlook) -> Iterator[Problem]:
    """Yield why the CA's request would not reach the node that orders, which alone has the answer."""
    answering = list(filter(_answers_challenges, outlook.load_balancers))
    bound = {name for balancer in answering for name in balancer.bind_to}
    groups = {vip.group for vip in outlook.vips if vip.name in bound}
    anycast = outlook.groups_with_many_holders & {config.group, *groups}
    if anycast:
        yield _problem(
            f"HTTP-01 cannot work with anycast, because the CA may reach any holder of group {min(anycast)!r}: "
            "add the key `dns`"
        )
    elif not answering:
        message = (
            "nothing answers the CA's challenges: give the load balancer on port 80 `http: {acmeChallenges: true}`, "
            "or add the key `dns`"
        )
        yield _problem(message, severity=Severity.WARNING)
    elif config.group is not None and groups - {config.group}:
        message = (
            f"HTTP-01 fails for a name that leads to group {min(groups - {config.group})!r} while another node holds "
            f"it: put the virtual IPs of all sites into group {config.group!r}, or add the key `dns`"
        )
        yield _problem(message, "group", severity=Severity.WARNING)
    elif all(it.port != HTTP_PORT for it in answering):
        message = f"the CA connects to port 80: forward it to port {answering[0].port}, or answer on port 80"
        yield _problem(message, severity=Severity.WARNING)


def _answers_challenges(balancer: LoadBalancer) -> bool:
    return any(getattr(it, "acme_challenges", False) for it in balancer.options.values())


def _problem(message: str, *path: str, severity: Severity = Severity.ERROR) -> Problem:
    return Problem(place=Place(file="", path=path), message=message, severity=severity)


def _below(key: str, problems: Iterable[Problem]) -> Iterator[Problem]:
    return (evolve(it, place=Place(file="", path=(key, *it.place.path))) for it in problems)
