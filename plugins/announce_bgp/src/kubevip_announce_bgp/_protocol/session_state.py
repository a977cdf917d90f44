"""The state of one BGP session: the events that ExaBGP reports for it, and the routes that are still to be sent.

`SessionState` remembers the attributes that it last sent for each prefix. It compares them with the wanted routes in
the `RouteTable`, and turns the differences into ExaBGP commands, which `dialogue.py` sends. A command ends like this:

    announce attributes next-hop 10.0.0.1 med 2147483640 nlri 192.0.2.1/32 192.0.2.2/32

Two things make routers prefer one node's route to another's:

- The *rank* is a number from the election that grows with each new holder of a virtual IP. A higher rank gives a lower
  MED, so the new holder's route wins even if a router still has the old one. The rank can fall when a Lease is deleted,
  or when raft recovers from a shorter log. The old route then wins until its session ends.
- A route is *demoted* when an anycast node cannot serve all its clients. The route gets a longer AS path and the lowest
  local preference, so routers use it only if they have no other.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import TYPE_CHECKING, Any

from kubevip_announce_bgp._protocol.session import family_of

if TYPE_CHECKING:
    from collections.abc import Collection, Mapping

    from kubevip_announce_bgp._protocol.session import Session
    from kubevip_announce_bgp._protocol.table import Rank, Route, RouteTable

#: The MED of rank 0. Each higher rank lowers it by one, and routers prefer the lowest (RFC 4271 9.1.2.2).
WORST_MED = (1 << 31) - 1

#: RFC 8326: routers that know this community use the route last, from whatever AS it comes.
GRACEFUL_SHUTDOWN = "65535:0"

#: A MED does not travel beyond the first router (RFC 4271 5.1.4), but the AS path does. So a demoted route's AS is
#: prepended this often, which is more than `prepend` allows. The first value applies if the node still serves some
#: clients, the second if it serves none.
_PREPENDS_IF_DEGRADED = 11
_PREPENDS_IF_UNUSABLE = 12

#: The maximum number of prefixes in one command. In one iteration of its loop, ExaBGP accepts 50 prefixes and sends 25
#: messages. It puts several prefixes into one message only for plain IPv4.
_MAX_IPV4_PREFIXES = 45
_MAX_IPV6_PREFIXES = 20

#: How many changed prefixes are searched for those that can share one command.
_SEARCHED_PREFIXES = 100

_NOTIFICATION = re.compile(r"notification (sent|received) \((\d+),(\d+)\)")

#: RFC 4271 4.5, RFC 4486
_NOTIFICATIONS = {
    ("sent", 2, 2): "the router's AS is not {asn}; correct the peer's `asn`",
    ("received", 2, 2): (
        "the router expects another AS of this node than {local_asn}; "
        "correct `announcers.bgp.asn`, or the peer's `localAsn`"
    ),
    ("sent", 2, 3): "the router has this node's router ID {router_id}; set routerId",
    ("received", 2, 3): "the router refuses the router ID {router_id}; set routerId",
    ("received", 2, 6): "the router refuses the hold time of {hold_seconds} s; set holdTime",
    ("received", 2, 7): "the router accepts none of the address families; set families",
    ("sent", 4, 0): "the router sent nothing within the hold time",
    ("received", 4, 0): "the router received nothing from this node within the hold time",
    ("received", 6, 1): "the router's prefix limit is exceeded",
    ("received", 6, 2): "the session was shut down on the router",
    ("received", 6, 3): "the session was removed from the router",
    ("received", 6, 4): "the session was reset on the router",
    ("received", 6, 5): "the router rejects this node; is {source} its neighbor?",
}
_OPEN_ERROR = 2


def _find_preference(route: Route, rank: Rank) -> tuple[bool, int, int]:
    """Return whether a route is demoted, how often its AS is prepended, and its MED or -1; the smallest is the best."""
    number = rank.number
    if route.is_last_choice and (rank.is_demoted or number is None):
        number = 0
    med_of_rank = -1 if number is None else WORST_MED - number % WORST_MED

    if rank.is_demoted or route.is_last_choice:
        extra_prepends = _PREPENDS_IF_DEGRADED if number else _PREPENDS_IF_UNUSABLE
        return True, route.prepend + extra_prepends, med_of_rank
    return False, route.prepend, med_of_rank if route.med is None else route.med


class SessionState:
    """One BGP session while it runs. `session` holds its settings."""

    def __init__(self, session: Session) -> None:
        self.session = session
        self.families: tuple[str, ...] = ()
        """The address families that the session carries; empty while it is down."""
        self.is_up = False
        self.problem = ""
        """Why the session is down."""
        self.changed: dict[str, None] = {}
        """The prefixes that may differ from those that the router has."""
        self.is_restarting = False
        """Whether the last connection ended in a graceful restart, so that the router goes on using the routes."""
        self.former_name = ""
        """The name before an edit, which routes may still use."""
        self.retained: Collection[str] = ()
        """The prefixes that the router keeps during a graceful restart; they are neither changed nor withdrawn."""
        self._refresh_requested: set[str] = (
            set()
        )  # the prefixes that the router wants once more, also if they are unchanged
        self._without_end_of_rib: list[str] = []  # the families whose End-of-RIB marker is still to be sent
        self._fsm = "IDLE"  # the state of BGP's finite state machine (RFC 4271 8.2.2)
        self._is_refused = False  # the router stated a reason, which says more than the later closed connections
        self._negotiated: tuple[str, ...] = ()  # the agreed families for which this node has a usable next hop
        self._agreed_families: list[str] = []  # also those that get no routes
        self._sent: dict[str, str] = {}  # the attributes of each prefix
        self._last_sent: list[str] = []  # the prefixes in the last command

    @property
    def is_connected(self) -> bool:
        """Whether there is a TCP connection."""
        return self._fsm not in ("IDLE", "ACTIVE")

    @property
    def routes_sent(self) -> int:
        """The number of prefixes that this node has advertised to the router."""
        return len(self._sent)

    def apply_event(self, kind: str, event: Mapping[str, Any], table: RouteTable) -> None:  # Any: ExaBGP's JSON
        """Apply one event of ExaBGP."""
        match kind, event.get("state"):
            case "fsm", state:
                self._fsm = str(state)
            case "negotiated", _:
                agreed = event["negotiated"]
                self._agreed_families = [it.removesuffix(" unicast") for it in agreed["families"]]
                lacks_next_hop = self.session.has_extended_next_hop and "ipv4 unicast ipv6" not in agreed["nexthop"]
                offered = [it for it in self.session.next_hops if not (it == "ipv4" and lacks_next_hop)]
                self._negotiated = tuple(it for it in offered if f"{it} unicast" in agreed["families"])
            case "state", "up":
                self._go_up(table)
            case "state", "down":
                reason = str(event.get("reason"))
                if self.is_up:  # RFC 4724 4.2: an end without a notification is a restart
                    self.is_restarting = bool(self.session.restart_seconds) and not _NOTIFICATION.match(reason)
                self._explain(reason)
                self.go_down()
            case "route-refresh", _:  # RFC 2918 4
                self._refresh_requested.update(self._sent)
                self.changed.update(dict.fromkeys(self._sent))
            case _:
                pass

    def go_down(self) -> None:
        """Forget the connection and its routes."""
        self.is_up = False
        self.families = ()
        self._fsm = "IDLE"
        self._sent = {}
        self.changed = {}
        self._refresh_requested = set()
        self._without_end_of_rib = []

    def next_command(self, table: RouteTable) -> str:
        """Return the next command that updates the router's routes, and record it as sent; "" if none is needed."""
        while self.changed:
            action, prefixes = self._take_batch(table)
            if prefixes:
                self._last_sent = prefixes
                return f"{self.session.selector} {action} nlri {' '.join(prefixes)}"
        return ""

    def _take_batch(self, table: RouteTable) -> tuple[str, list[str]]:
        """Take prefixes out of `changed` that can share one command, and return their action and the prefixes.

        The first prefix that needs an update decides the action, such as "announce attributes ...". Prefixes that need
        another action stay in `changed` for a later command.
        """
        batch_action = ""
        prefixes = list[str]()
        for prefix in tuple(islice(self.changed, _SEARCHED_PREFIXES)):
            wanted = self._attributes(prefix, table)
            sent = self._sent.get(prefix, "")
            needs_update = wanted != sent or (sent and prefix in self._refresh_requested)
            if needs_update and prefix not in self.retained:
                # A withdrawal repeats the attributes, because ExaBGP keeps the order only of changes with equal ones.
                action = f"announce attributes {wanted}" if wanted else f"withdraw attributes {sent}"
                if prefixes and (action != batch_action or family_of(prefix) != family_of(prefixes[0])):
                    continue
                batch_action = action
                prefixes.append(prefix)
                self._note_sent(prefix, wanted)
            del self.changed[prefix]
            if prefixes and len(prefixes) == self._max_prefixes(prefixes[0]):
                break
        return batch_action, prefixes

    def next_end_of_rib(self, *, is_starting: bool) -> str:
        """Return the command for an End-of-RIB marker that is due; "" if none is. Call it when all routes are sent.

        The marker lets a router drop the routes that it has kept from before a restart (RFC 4724 4.1).

        :param is_starting: the node may not know all its routes yet.
        """
        if not self._without_end_of_rib or (is_starting and self.session.restart_seconds):
            return ""
        return f"{self.session.selector} announce eor {self._without_end_of_rib.pop()} unicast"

    def _note_sent(self, prefix: str, attributes: str) -> None:
        self._refresh_requested.discard(prefix)
        if attributes:
            self._sent[prefix] = attributes
        else:
            del self._sent[prefix]

    def _max_prefixes(self, prefix: str) -> int:
        return _MAX_IPV4_PREFIXES if family_of(prefix) == "ipv4" else _MAX_IPV6_PREFIXES

    def _attributes(self, prefix: str, table: RouteTable) -> str:
        """Return the attributes that the router should have for a prefix; "" for no route. Several routes merge."""
        family = family_of(prefix)
        names = {self.session.name, self.former_name}
        wanted = [(it, rank) for it, rank in table.wanted(prefix) if not it.peers or names.intersection(it.peers)]
        if not wanted or family not in self.families:
            return ""
        words = [f"next-hop {self.session.next_hops[family]}"]
        communities = {it for route, _ in wanted for it in route.communities}.union(table.communities)
        preference = max((it.local_preference for it, _ in wanted if it.local_preference is not None), default=None)
        is_demoted, prepend, med = min(_find_preference(*it) for it in wanted)
        if med >= 0:
            words.append(f"med {med}")
        if prepend and self.session.asn != self.session.local_asn:  # within one AS the path would count as a loop
            words.append(f"as-path [ {f'{self.session.local_asn} ' * (1 + prepend)}]")
        if is_demoted:
            communities.add(GRACEFUL_SHUTDOWN)
            preference = 0
        if preference is not None:
            words.append(f"local-preference {preference}")
        for word, colons in (("community", 1), ("large-community", 2)):
            if some := sorted(it for it in communities if it.count(":") == colons):
                words.append(f"{word} [ {' '.join(some)} ]")
        return " ".join(words)

    def _go_up(self, table: RouteTable) -> None:
        self.is_up = True
        self.families = self._negotiated
        self.problem = ""
        self._is_refused = False
        # The last command may have reached ExaBGP after the previous connection ended, and then goes out now. Record
        # its prefixes with attributes that are never wanted, so that each is announced again or withdrawn.
        self._sent = {it: f"next-hop {self.session.next_hops[family_of(it)]} origin egp" for it in self._last_sent}
        self.changed = dict.fromkeys((*self._sent, *table.prefixes))
        self._without_end_of_rib = list(self._agreed_families)

    def _explain(self, reason: str) -> None:
        """Put ExaBGP's reason for the end of a connection into words with a remedy."""
        if found := _NOTIFICATION.match(reason):
            direction = found[1]
            code = int(found[2])
            subcode = int(found[3])
            words = _NOTIFICATIONS.get((direction, code, subcode), f"{found[0]}, see RFC 4271 4.5")
            self.problem = words.format_map(self.session._asdict())
            self._is_refused = code == _OPEN_ERROR
        elif self._is_refused or reason.startswith("stop"):
            pass
        elif self._fsm == "CONNECT":
            self.problem = f"no connection to port {self.session.port}: refused, or the router cannot be reached"
        elif self.is_up:
            self.problem = "the connection broke"
        else:
            self.problem = f"the router closes the connection; is {self.session.source} its neighbor?"
