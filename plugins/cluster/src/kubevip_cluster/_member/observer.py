"""The observer `cluster`: decides who may send which request, and sends this node's requests to the other members."""

from __future__ import annotations

from contextlib import asynccontextmanager, closing, nullcontext
from functools import partial
from typing import TYPE_CHECKING

from anyio import create_task_group, to_thread

from kubevip.errors import ControlError, KubevipError
from kubevip.status import row_to_json, text
from kubevip_cluster._channel.connection import ChannelError, explain
from kubevip_cluster._channel.listeners import Listeners
from kubevip_cluster._channel.server import Server
from kubevip_cluster._channel.tls import load_member_context
from kubevip_cluster._config import ROLE_NAME
from kubevip_cluster._member.admission import Admission
from kubevip_cluster._member.agreement import Agreement
from kubevip_cluster._member.daemon import Daemon
from kubevip_cluster._member.peers import Peers, load_peers
from kubevip_cluster._member.removals import Removals, explain_removal
from kubevip_cluster._member.renewals import Renewals
from kubevip_cluster._member.role import replace_new_role
from kubevip_cluster._member.rotation import Rotation
from kubevip_cluster._member.search import Search
from kubevip_cluster._member.updates import Updates

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping

    from kubevip import Event, Host
    from kubevip_cluster._channel.connection import Message
    from kubevip_cluster._channel.server import Caller
    from kubevip_cluster._config import ClusterConfig

#: How long `kubevip status` and the status page wait for a member that has accepted the connection.
READ_SECONDS = 2.5
#: How often a member compares its version, its backends and its removed names with those of the others.
COMPARE_SECONDS = 10.0


@asynccontextmanager
async def open_member(config: ClusterConfig, host: Host) -> AsyncGenerator[Member]:
    """Answer the other members while the context is open.

    :raises ChannelError: when the certificates cannot be used, or the port is taken.
    """
    try:
        context = await to_thread.run_sync(partial(load_member_context, config.pki, is_server=True))
    except OSError as error:
        raise ChannelError(f"the certificates in {config.pki} cannot be used: {explain(error)}") from None
    peers = Peers(config, host, await to_thread.run_sync(load_peers, host.state_dir))
    daemon = Daemon(host.state_dir)
    updates = Updates(config, host, daemon, peers)
    member = Member(config, host, daemon, peers, updates)
    await member.removals.load()
    is_from_init = config.accept_apply and config.ca_key is not None
    with closing(peers), closing(Listeners(config.port, lambda: peers.virtual_ips)) as listeners:
        await listeners.update()
        async with updates.guard_file() if is_from_init else nullcontext(), create_task_group() as tasks:
            tasks.start_soon(Server(config.pki, context, peers.identify, member.answer).run, listeners)
            if config.ca_key is not None:
                tasks.start_soon(member.search.run)
                tasks.start_soon(replace_new_role, config.pki.parent / ROLE_NAME, host)
            if config.accept_apply or config.ca_key is not None or config.members:
                tasks.start_soon(member.agreement.run)
                tasks.start_soon(peers.repeat, member.compare, COMPARE_SECONDS)
            yield member
            tasks.cancel_scope.cancel()


class Member:
    """This node's end of the channel."""

    def __init__(self, config: ClusterConfig, host: Host, daemon: Daemon, peers: Peers, updates: Updates) -> None:
        self._config = config
        self._host = host
        self._daemon = daemon
        self._peers = peers
        self.search = Search(config, host, peers)
        self._updates = updates
        self.removals = Removals(config.pki, host, peers)
        self.agreement = Agreement(host, peers)
        self._is_drained = False  # because this node is removed
        self._renewals = Renewals(host.node_name, peers, updates)
        self._rotation = Rotation(config, host, peers, updates)
        self._admission = Admission(config, host, peers, updates, self.removals)

    async def compare(self) -> None:
        """Learn what this member has missed, and update its problems."""
        await self._peers.refresh()
        self.agreement.wake()
        if self._config.ca_key is not None:
            await self.removals.exchange()  # first, so that no version goes to a removed machine, or comes from one
            await self._drain_if_removed()
            await self._rotation.update_problem()
        if self._config.accept_apply:
            await self._updates.catch_up()
            await self._renewals.compare()

    async def _drain_if_removed(self) -> None:
        """Leave the addresses to the members, because VRRP cannot refuse a removed machine."""
        is_removed = self._host.node_name in self._peers.removed
        if is_removed != self._is_drained:
            await self._daemon.request("drain", {"undo": not is_removed})
            self._is_drained = is_removed

    def notify(self, event: Event) -> None:
        """Tell the other members of a new configuration at once, so that their statuses stay true."""
        if event.name == "configuration":
            self.agreement.wake()

    def status(self) -> Mapping[str, object]:
        """Return the number of the installed version, and this member's problems."""
        rank = self._updates.rank
        found = (it.problem for it in (self.removals, self._updates, self._renewals, self._rotation))
        problems = [*filter(None, found), *self.agreement.list_problems()]
        return {"version": rank and rank.number, "problem_details": [problem._asdict() for problem in problems]}

    async def request(self, verb: str, args: Message) -> object:
        """Answer `list`, by which this plugin's commands learn how to reach the members, and `restore`."""
        if verb == "restore":
            await self.search.order_restore()
            return {}
        if verb != "list":
            raise ControlError(f"unknown request {verb!r}")
        await self._peers.refresh()
        return {
            "port": self._config.port,
            "pki": str(self._config.pki.absolute()),
            "peers": {name: endpoint.address for name, endpoint in self._peers.endpoints.items()},
        }

    async def ask_peers(self, verb: str, args: Message, node: str | None) -> Mapping[str, object]:
        """Send a request to the other members; see `kubevip.abc.SupportsPeers`."""
        # An idle agent repeats `exchange`, and listing the members costs more than that request.
        if not (verb == "exchange" and self._peers.has_heard_all_within(2 * COMPARE_SECONDS)):
            await self._peers.refresh()
        endpoints = self._peers.endpoints
        if node is None:
            silent = dict.fromkeys(
                endpoints.keys() & self._peers.unheard, ChannelError("the election does not hear it")
            )
            answers = {**silent, **await self._peers.ask(endpoints.keys() - silent.keys(), verb, args, READ_SECONDS)}
        elif node in endpoints:
            answers = {**await self._peers.ask([node], verb, args)}
        else:
            members = ", ".join(sorted([self._host.node_name, *endpoints]))
            raise ControlError(f"there is no member {node!r} (members: {members})")
        return {name: it if isinstance(it, KubevipError) else it.get("answer") for name, it in sorted(answers.items())}

    async def answer(self, caller: Caller, verb: str, args: Message) -> Message:
        """Answer a request from the network."""
        if verb == "ca":
            return await self._admission.show_ca()
        if verb == "join":
            return await self._admission.admit(caller.address, args)
        if verb == "rejoin":
            return await self._admission.readmit(caller.address, args)
        if not await self._is_known(caller):
            raise ControlError(f"{self._host.node_name} does not know the caller as a member")
        if caller.name not in self._peers.removed:
            return await self._answer_member(caller, verb, args)
        if verb == "removals":  # so that its status can say why it is refused
            await self.removals.note_return(caller.name, args)
            return self.removals.to_json()
        raise ControlError(explain_removal(caller.name))

    async def _is_known(self, caller: Caller) -> bool:
        """Return whether the caller's certificate still counts. A connection can outlast a key, or a membership."""
        if not caller.name or self._rotation.may_have_old_key(caller):
            return False
        if self._config.ca_key is not None:
            return True
        return await self._peers.identify([caller.name], caller.address) == caller.name

    async def _answer_member(self, caller: Caller, verb: str, args: Message) -> Message:
        match verb:
            case "status":
                return {"answer": await self._host.status()}
            case "agree":
                return await self.agreement.answer(caller.name, args)
            case "members":
                await self._peers.refresh()
                return self._peers.addresses
            case "history":
                records = tuple(self._host.history())
                return {"answer": await to_thread.run_sync(lambda: list(map(row_to_json, records)))}
            case "report":
                return await self._daemon.request("report", {}, ("observer", text(args, "observer")))
            case "exchange":
                return await self._daemon.request("exchange", args, ("agent", text(args, "agent")))
            case "drain":
                flags = {flag: args.get(flag) is True for flag in ("undo", "persist")}
                return await self._daemon.request("drain", {**flags, "wait": True, "via": caller.name})
            case "retry":
                return await self._daemon.request("retry", {"group": text(args, "group")})
            case "leave":
                return await self._remove(text(args, "name"), is_lost=args.get("lost") is True)
            case "removals" if self._config.ca_key is not None:
                await self.removals.merge(args)
                return self.removals.to_json()
            case "rank" if not self._config.accept_apply:  # so that a member can report the version that it lacks
                return (await self._updates.read_recorded_rank())._asdict()
            case _:
                return await self._answer_about_files(caller, verb, args)

    async def _answer_about_files(self, caller: Caller, verb: str, args: Message) -> Message:
        if not self._config.accept_apply:
            raise ControlError("it does not accept `kubevip apply`: set `observers.cluster.acceptApply: true` there")
        match verb:
            case "rank":
                return (await self._updates.read_rank())._asdict()
            case "fetch":
                return await self._updates.fetch(is_previous=args.get("previous") is True)
            case "lock":
                return await self._updates.lock(caller)
            case "prepare":
                return await self._updates.prepare(caller, args)
            case "commit":
                return await self._updates.commit(caller)
            case "reload":
                return await self._updates.reload(is_everywhere=args.get("everywhere") is True)
            case "changed_files":
                return self._renewals.changed
            case "confirm_keys":
                return await self._rotation.confirm(args)
            case "rotate":
                return await self._rotation.take_step(caller, args)
            case _:
                raise ControlError(f"unknown request {verb[:40]!r}; {self._host.node_name} may run an older version")

    async def _remove(self, name: str, *, is_lost: bool) -> Message:
        """Remove a member that has stopped for good from each election that lists it, and refuse a lost one."""
        await self._peers.refresh()
        if self._peers.is_raft_closed:  # the name would be refused, and yet keep its vote
            raise ControlError("its election is not open; see `kubevip status` there")
        await self._peers.forget(name)
        for election in self._peers.elections:
            if any(member.name == name for member in election.members):
                await self._daemon.request("remove", {"name": name}, ("election", election.name))
        # Only now, because the election may still need its vote. Without `caKey`, only listed members are accepted.
        if is_lost and self._config.ca_key is not None:
            await self.removals.change(name, is_removed=True)
            if self.removals.save_error:
                raise ControlError(self.removals.save_error)
        return {"is_refused": name in self._peers.removed}
