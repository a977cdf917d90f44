"""Reports the ports that the firewall blocks although kubevip needs them, and generates commands that open them.

`kubevip doctor` calls `examine`, and `kubevip plan` calls `plan_commands`. Their `Survey` describes the configuration
and this machine. An `Opening` is a port or protocol that a plugin needs, and a `Closed` is an opening together with the
chain that drops it. The commands are for firewalld, ufw, iptables or nft, whichever created that chain.
"""

from __future__ import annotations

import re
import shlex
import subprocess
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kubevip import Finding, Kind
from kubevip.status import list_some
from kubevip_commands._firewall.closed import PROTOCOLS, openings_of, try_openings
from kubevip_netfilter.nftables_reader import FAMILIES

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kubevip import IPAddress, Opening
    from kubevip.cli import Survey
    from kubevip_commands._firewall.closed import Closed

_LEGACY_TABLES = Path("/proc/thread-self/net/ip_tables_names")
_FIRST_UFW_WITH_VRRP = (0, 36, 2)
MAX_FINDINGS = 10


def examine(survey: Survey) -> Iterator[tuple[Finding, bool]]:
    """Yield a finding for each blocked port, or a finding that lists the open ports. This function blocks.

    Each finding comes with whether the blocked port is that of an election.
    """
    openings = openings_of(survey)
    if not openings:
        return
    try:
        trial = try_openings(survey)
    except OSError as error:
        yield Finding(fact=f"not examined: nf_tables cannot be read ({error.strerror}); that needs root"), False
        return
    elections = [answer for answer in survey.answers if answer.instance.kind is Kind.ELECTION]
    of_elections = {opening for answer in elections for opening in answer.description.openings}
    by_port = defaultdict[tuple["Opening", str], list["Closed"]](list)
    for it in trial.closed:
        by_port[it.opening, it.manager if it.manager in ("firewalld", "ufw") else f"the chain {it.chain}"].append(it)
    for number, ((opening, blocker), closed) in enumerate(by_port.items(), start=1):
        more = f"; {len(by_port) - number:,} more ports are blocked" if number == MAX_FINDINGS < len(by_port) else ""
        if number <= MAX_FINDINGS:
            finding = Finding(
                fact=f"{blocker} blocks {_show(opening)}{_show_addresses(closed)}{more}",
                consequence=f"that traffic does not reach {opening.purpose} on this node",
                remedy="run the commands that `kubevip plan` prints",
            )
            yield finding, opening in of_elections
    if trial.untried:
        yield Finding(fact=f"{trial.untried:,} addresses were not examined, because there are too many rules"), False
    elif trial.has_rules and not trial.closed:
        yield Finding(fact=f"no rule blocks {list_some([*dict.fromkeys(map(_show, openings))], 8)}"), False
    with suppress(OSError):
        if "filter" in _LEGACY_TABLES.read_text().split():
            yield Finding(fact="the rules of iptables-legacy are not examined"), False


def _show(opening: Opening) -> str:
    return f"port {opening.port}/{opening.protocol}" if opening.port else opening.protocol.upper()


def _show_addresses(closed: Sequence[Closed]) -> str:
    ends = {"from": [it.source for it in closed], "to": [it.destination for it in closed]}
    return "".join(f" {word} {list_some([*dict.fromkeys(some)])}" for word, some in ends.items() if any(some))


def plan_commands(survey: Survey) -> list[str]:
    """Return the commands that open the blocked ports, or none if the firewall is unreadable. This function blocks."""
    try:
        closed = try_openings(survey).closed if openings_of(survey) else ()
    except OSError:
        return []
    return write_commands(closed)


def write_commands(closed: Iterable[Closed]) -> list[str]:
    """Return a command for each item of `closed`, followed by the lines that activate or persist the new rules."""
    closed = list(closed)
    is_ufw_old = any(map(_is_vrrp_in_ufw, closed)) and _is_ufw_old()
    commands: dict[str, None] = {}
    afterwards: dict[str, None] = {}
    for it in closed:
        manager = "old ufw" if is_ufw_old and _is_vrrp_in_ufw(it) else it.manager
        write, last = _COMMAND_WRITERS[manager]
        commands[shlex.join(write(it))] = afterwards[last] = None
    return [*commands, *filter(None, afterwards)]


def _is_vrrp_in_ufw(it: Closed) -> bool:
    return it.manager == "ufw" and it.opening.protocol == "vrrp"


def _is_ufw_old() -> bool:
    """Return whether this machine's ufw refuses `proto vrrp`; False if it cannot be asked. This function blocks."""
    try:
        answer = subprocess.run(["ufw", "--version"], capture_output=True, timeout=10, check=True)
    except OSError, subprocess.SubprocessError:
        return False
    version = re.search(rb"\d+(\.\d+)+", answer.stdout)
    return version is not None and tuple(map(int, version[0].split(b"."))) < _FIRST_UFW_WITH_VRRP


def _for_firewalld(it: Closed) -> list[str]:
    port = it.opening.port
    protocol = it.opening.protocol
    start = ["firewall-cmd", "--permanent", *([f"--zone={it.zone}"] if it.zone else [])]
    if it.source is None and it.destination is None:
        return [*start, f"--add-port={port}/{protocol}" if port else f"--add-protocol={protocol}"]
    rule = [f"rule family=ipv{it.version}", *_address_matches(it, "source address={}", "destination address={}")]
    rule.append(f"port port={port} protocol={protocol}" if port else f"protocol value={protocol}")
    return [*start, "--add-rich-rule", f"{' '.join(rule)} accept"]


def _for_ufw(it: Closed) -> list[str]:
    """Return a ufw command. It uses `prepend`, because one of the user's existing rules may deny the port."""
    port = ["port", str(it.opening.port)] if it.opening.port else []
    return ["ufw", "prepend", "allow", "proto", it.opening.protocol, *_ufw_addresses(it), *port]


def _for_old_ufw(it: Closed) -> list[str]:
    """Return a command without a protocol, because an old ufw accepts neither the name of VRRP nor its number."""
    return ["ufw", "prepend", "allow", *_ufw_addresses(it)]


def _ufw_addresses(it: Closed) -> list[str]:
    return ["from", _remove_zone(it.source or "any"), "to", _remove_zone(it.destination or "any")]


def _for_iptables(it: Closed) -> list[str]:
    program = "iptables" if FAMILIES[it.chain.family] == "ip" else "ip6tables"
    table = ["-t", it.chain.table] if it.chain.table != "filter" else []
    port = ["-p", it.opening.protocol, "--dport", str(it.opening.port)]
    what = port if it.opening.port else ["-p", str(PROTOCOLS[it.opening.protocol])]
    return [
        program,
        *table,
        "-I",
        it.chain.name,
        *" ".join(_address_matches(it, "-s {}", "-d {}")).split(),
        *what,
        "-j",
        "ACCEPT",
    ]


def _for_nftables(it: Closed) -> list[str]:
    family = "ip" if it.version == 4 else "ip6"
    port = it.opening.port
    protocol = it.opening.protocol
    what = f"{protocol} dport {port}" if port else f"meta l4proto {PROTOCOLS[protocol]}"
    rule = " ".join([*_address_matches(it, f"{family} saddr {{}}", f"{family} daddr {{}}"), what, "accept"])
    return ["nft", "insert", "rule", FAMILIES[it.chain.family], it.chain.table, it.chain.name, *rule.split()]


def _address_matches(it: Closed, of_source: str, of_destination: str) -> list[str]:
    """Format the source and destination, if any, with templates such as "-s {}" and "-d {}"."""
    ends = ((of_source, it.source), (of_destination, it.destination))
    return [form.format(_remove_zone(address)) for form, address in ends if address is not None]


def _remove_zone(address: IPAddress | str) -> str:
    return str(address).partition("%")[0]


_SAVE = "# add the same rules to the file that loads the firewall at boot"
#: For each firewall program: the function that generates a command, and the line to print after all of its commands.
_COMMAND_WRITERS = {
    "firewalld": (_for_firewalld, "firewall-cmd --reload"),
    "ufw": (_for_ufw, ""),
    "old ufw": (_for_old_ufw, "# ufw before 0.36.2 cannot match VRRP, so the rules without proto allow all protocols"),
    "iptables": (_for_iptables, _SAVE),
    "nftables": (_for_nftables, _SAVE),
}
