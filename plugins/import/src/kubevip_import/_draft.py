"""The kubevip configuration that `kubevip import` builds, and helpers for the readers of keepalived and HAProxy files.

The readers add their results to a `Draft`. For each input line (a `Statement`) that they cannot convert exactly, they
add a `Remark`, which becomes a comment in the output. So no line is dropped silently.

The kind of a remark tells the user how much it matters. LOST: behaviour changes, as when an access rule cannot be
converted. CHANGED: kubevip does the same in another way. LEFT_OUT: the line is not needed, as with `log global`.
"""

from __future__ import annotations

import enum
import json
import re
from collections import defaultdict
from difflib import get_close_matches
from ipaddress import ip_address
from typing import TYPE_CHECKING, Any

from attrs import define, field, frozen

from kubevip_import._statement import Statement

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Container, Mapping, Sequence

    from kubevip import IPAddress
    from kubevip_import._files import File

Section = dict[str, Any]  # Any: the values of YAML

_SECRET = re.compile(r"(auth_pass|\bauth|authorization:?|password|secret|cookie-key|token) .*", re.IGNORECASE)
_MAX_SHOWN_LENGTH = 160
#: The reason for a line that the other program accepts, and that no reader converts.
MISSING_FEATURE = "kubevip lacks this feature, or lacks it in this place"


class RemarkKind(enum.Enum):
    """What happened to a line that was not converted exactly. The value is the heading in the output."""

    LOST = "LOST: the import could not fully convert these lines. Clients, backends or scripts may be affected."
    CHANGED = "CHANGED: these lines are kept in another form."
    LEFT_OUT = "LEFT OUT: these lines are about logs, mail, statistics or tuning, or have no effect."


@frozen(kw_only=True)
class Remark:
    """The reason why a line was not kept as it is. `text` is the line, without secrets."""

    kind: RemarkKind
    reason: str
    file: str
    line: int
    text: str
    opens_access: bool | None = None
    """Whether the loss lets clients in that were refused; None if the words of the line decide that."""


@frozen(kw_only=True)
class Format:
    """The reader of one foreign format. `convert` adds all files that `recognizes` accepted to the draft."""

    name: str
    recognizes: Callable[[str], bool]
    convert: Callable[[Sequence[File], Draft], None]


@define
class Draft:
    """A native configuration under construction.

    `sections[TOP-LEVEL KEY][NAME]` holds each item, even for keys that are lists in YAML. `formats` names the formats
    of all `files`. `advice` holds sentences for the comment at the top of the output. `lost_restrictions` has the
    remarks on the lost lines that kept clients out.
    """

    formats: frozenset[str] = frozenset()
    files: tuple[str, ...] = ()
    sections: defaultdict[str, dict[str, Section]] = field(factory=lambda: defaultdict(dict))
    remarks: list[Remark] = field(factory=list[Remark])
    lost_restrictions: list[Remark] = field(factory=list[Remark])
    advice: list[str] = field(factory=list[str])
    shown_words: dict[tuple[str, int], tuple[str, ...]] = field(factory=dict[tuple[str, int], tuple[str, ...]])
    """The words that remarks show instead of those of a line, by file and line. They have no values of variables."""
    # The addresses that load balancers listen on, by (is UDP, port).
    _ports: dict[tuple[bool, int], set[str]] = field(factory=dict[tuple[bool, int], set[str]])

    def remark(self, kind: RemarkKind, statement: Statement, reason: str, *, opens_access: bool | None = None) -> None:
        """Record why one line is not kept as it is."""
        statement.is_handled = True
        words = self.shown_words.get((statement.file, statement.line)) or statement.written or statement.words
        text = " ".join(json.dumps(it) if " " in it or not it.isprintable() else it for it in words)
        text = _SECRET.sub(r"\1 ...", text[:_MAX_SHOWN_LENGTH])
        self.remarks.append(
            Remark(
                kind=kind, reason=reason, file=statement.file, line=statement.line, text=text, opens_access=opens_access
            )
        )

    def remark_block(self, kind: RemarkKind, block: Statement, reason: str) -> None:
        """Call `remark` for a line and for every line of its block."""
        for statement in block.walk():
            self.remark(kind, statement, reason)

    def remark_lost(self, block: Statement, reason: str) -> None:
        """Report a line and its block as LOST: they cannot be converted, and clients or scripts would notice."""
        self.remark_block(RemarkKind.LOST, block, reason)

    def remark_unhandled(
        self, block: Statement, harmless: Mapping[str, Sequence[str]], explain: Callable[[Statement], str]
    ) -> None:
        """Add a remark for every line inside a block that no reader has handled.

        :param harmless: maps each reason to the first words of lines that can safely be left out. All other lines are
            marked as lost.
        :param explain: returns why a line is lost.
        """
        for statement in block.children:
            if statement.is_handled:
                self.remark_unhandled(statement, harmless, explain)
            elif reason := next((why for why, phrases in harmless.items() if statement.begins(*phrases)), ""):
                self.remark_block(RemarkKind.LEFT_OUT, statement, reason)
            else:
                self.remark_lost(statement, explain(statement))

    def read_number(self, statement: Statement | None, low: float, high: float, *, at: int = -1) -> float | None:
        """Return a word of a line as a number; None if the line is missing, or with a remark if the word is invalid."""
        if statement is None:
            return None
        text = statement.word(at % len(statement.words))
        if re.fullmatch(r"[-+]?[0-9]{1,9}(\.[0-9]{1,9})?", text) and low <= float(text) <= high:
            return float(text)
        self.remark(RemarkKind.LOST, statement, f"expected a number from {low:.0f} to {high:.0f}")
        return None

    def read_integer(self, statement: Statement | None, low: int, high: int, *, at: int = -1) -> int | None:
        """Return a word of a line as a whole number; see `read_number`."""
        number = self.read_number(statement, low, high, at=at)
        return None if number is None else int(number)

    def find_vip(self, address: IPAddress | None) -> str:
        """Return the name of the virtual IP with an address; "" if there is none."""
        vips = self.sections["virtualIPs"].items()
        return next((name for name, vip in vips if vip["address"].partition("/")[0] == str(address)), "")

    def _overlap(self, one: str, other: str) -> bool:
        """Return whether two entries of `bindTo` have an address in common."""
        vips = self.sections["virtualIPs"]
        versions = {":" in (vips[it]["address"] if it in vips else it) for it in (one, other)}
        has_wildcard = bool({"0.0.0.0", "::"} & {one, other})
        return one == other or "all" in (one, other) or (len(versions) == 1 and has_wildcard)

    def add_balancer(self, name: str, balancer: Section, origin: Statement, *, is_restricted: bool = False) -> None:
        """Add a load balancer, unless an earlier one listens there. `is_restricted`: it keeps some clients out."""
        bind_to = balancer["bindTo"]
        wanted = {bind_to} if isinstance(bind_to, str) else set[str](bind_to)
        taken = self._ports.setdefault((balancer["type"] == "udp", balancer["port"]), set())
        if any(self._overlap(one, other) for one in wanted for other in taken):
            reason = f"another load balancer has port {balancer['port']} there"
            self.remark(RemarkKind.LOST, origin, reason, opens_access=is_restricted)
            return
        taken |= wanted
        self.sections["loadBalancers"][make_name(name, self.sections["loadBalancers"])] = balancer


def find_typo(word: str, keywords: Collection[str], program: str) -> str:
    """Return a message if `word` is none of the `keywords` of `program`; otherwise ""."""
    if word.partition("(")[0] in keywords:  # some have an argument, as in `set-proxy-v2-tlv-fmt(0x20)`
        return ""
    # The word itself is not repeated, because a line that is broken in two may begin with a password.
    similar = get_close_matches(word[:_MAX_SHOWN_LENGTH], keywords, n=1, cutoff=0.8)
    guess = f"; did you mean `{similar[0]}`?" if similar else ""
    return f"a mistake in the file: {program} has no such keyword{guess}"


def make_name(text: str, taken: Container[str] = ()) -> str:
    """Return a valid name that is not in `taken` and resembles `text` as closely as possible."""
    base = re.sub(r"[^A-Za-z0-9._-]+", "-", text).strip("._-")[:56] or "unnamed"
    name = base
    number = 1
    while name in taken or name == "all":
        number += 1
        name = f"{base}-{number}"
    return name


def parse_address(text: str) -> IPAddress | None:
    """Parse an IP address. Return None if `text` is not one."""
    try:
        return ip_address(text.strip("[]"))
    except ValueError:
        return None


def write_duration(seconds: float) -> str:
    """Format seconds as a duration in kubevip's syntax."""
    if seconds and seconds % 3600 == 0:
        return f"{seconds / 3600:.0f}h"
    return f"{seconds:.0f}s" if seconds % 1 == 0 else f"{max(seconds * 1000, 1):.0f}ms"


def write_check_timing(interval: float, timeout: float | None, *, rise: int, fall: int) -> Section:
    """Return the timing keys of a health check, within kubevip's limits. The timeout defaults to the interval."""
    interval = min(max(interval, 0.1), 3600)
    timeout = min(max(timeout or interval, 0.01), 3600)
    return {"interval": write_duration(interval), "timeout": write_duration(timeout), "rise": rise, "fall": fall}


def write_wait(seconds: float | None, min_seconds: float = 0.1) -> str | None:
    """Write a pause or a timeout of a health check, within kubevip's limits; None stays None."""
    return None if seconds is None else write_duration(min(max(seconds, min_seconds), 3600))


def without_empty(section: Section) -> Section:
    """Return a section without the keys that have no value."""
    return {key: value for key, value in section.items() if value not in (None, "", [], {}) and value is not False}
