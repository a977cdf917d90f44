"""The subcommands of `kubevip raft` that show or change the members of the raft cluster.

`list`, `add`, `remove`, `replace` and `locate` send a request to the running daemon. `recover` rewrites the state file
of a stopped member after the quorum was lost. It begins a new epoch.
"""

from __future__ import annotations

import argparse
import json
import sys
from random import SystemRandom
from typing import TYPE_CHECKING, Any

from kubevip.errors import ElectionError, NoDaemonError
from kubevip.status import aligned
from kubevip_election_raft._config import DEFAULT_PORT
from kubevip_election_raft._consensus.resets import Reason, Reset, state_after
from kubevip_election_raft._consensus.values.epoch import count_of, members_of
from kubevip_election_raft._disk.reset import reset_state
from kubevip_election_raft._disk.storage import Storage, owner_of

if TYPE_CHECKING:
    from kubevip.control import Client


def configure(verbs: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the parsers of the verbs."""
    show = verbs.add_parser("list", help="list the members of the running cluster")
    show.add_argument("--json", action="store_true", help="as one JSON object")
    show.set_defaults(carry_out_verb=_list)
    add = verbs.add_parser("add", help="add a member")
    add.add_argument("name", help="its node name")
    add.add_argument("--address", required=True, help="where it listens for the others")
    add.add_argument("--port", type=int, default=int(DEFAULT_PORT), help=f"default: {DEFAULT_PORT}")
    add.add_argument("--witness", action="store_true", help="it votes, but never holds an address")
    remove = verbs.add_parser("remove", help="remove a member; its groups move to others first")
    remove.add_argument("name", help="its node name")
    replace = verbs.add_parser(
        "replace", help="let a member join again under its old name, after it lost its disk or got new hardware"
    )
    replace.add_argument("name", help="its node name")
    locate = verbs.add_parser("locate", help="find the cluster again after all its members got new addresses")
    locate.add_argument("address", help="the new address of any other member")
    for parser in (add, remove, replace, locate):
        parser.set_defaults(carry_out_verb=_change)
    for parser in (show, add, remove, replace, locate):
        parser.add_argument("--election", metavar="NAME", default="raft", help="default: raft")
    recover = verbs.add_parser(
        "recover", help="start the cluster again after most members were permanently lost; stop the daemon first"
    )
    recover.add_argument(
        "--keep", required=True, metavar="NAMES", help="the members that are left, with this one: n1 or n1,n2"
    )
    recover.add_argument("--yes", action="store_true", help="do not ask")
    recover.set_defaults(carry_out_verb=_recover)


def _list(args: argparse.Namespace, client: Client) -> int:
    answer: Any = client.request("list", {}, ("election", args.election))  # as `RaftElection.request` makes it
    if args.json:
        print(json.dumps({"members": answer["members"]}, indent=2))
        return 0
    table = [("NAME", "ADDRESS", "STATE")]
    for row in answer["members"]:
        table.append((row["name"], row["address"], row["state"] + (", witness" if row.get("is_witness") else "")))
    print(*(aligned(table) if sys.stdout.isatty() else map("\t".join, table)), sep="\n")  # scripts split at tabs
    return 0


def _change(args: argparse.Namespace, client: Client) -> int:
    fields = ("name", "address", "port", "witness")
    given = {name: getattr(args, name) for name in fields if hasattr(args, name)}
    print(client.request(args.raft_command, given, ("election", args.election)))
    return 0


def _recover(args: argparse.Namespace, client: Client) -> int:
    """Begin the next epoch from the state file of this machine, with only the members in `--keep`.

    :raises ElectionError: when the daemon runs, the state cannot be used, or the user did not confirm.
    """
    try:
        client.request("status")
    except NoDaemonError:
        pass
    else:
        raise ElectionError("the daemon still runs on this machine: stop it, recover, then start it")
    directory = client.path.parent / "raft"
    cluster, own = owner_of(directory)
    storage = Storage(directory, cluster=cluster, member=own)
    keep = [name.strip() for name in str(args.keep).split(",") if name.strip()]
    reset = Reset(Reason.RECOVERY, keep=tuple(keep))
    with storage.locked():
        saved = storage.load()
        try:
            new = state_after(reset, saved, own=own, rng=SystemRandom())
        except ValueError as error:
            raise ElectionError(f"{storage.path}: {error}") from None
        given_up = [record.name for record in members_of(saved) if record.name not in keep]
        kept = [record.name for record in members_of(new)]
        print(f"{cluster}: continues with {', '.join(kept)}; removed: {', '.join(given_up) or 'nobody'}.")
        print("Power off the removed members: while they run and reach each other, two nodes may hold one address.")
        if all(record.is_witness for record in members_of(new)):
            print("Only witnesses are kept, so the addresses stay down until you add a member that can hold them.")
        if not args.yes and _answer(own) != own:
            raise ElectionError("not confirmed; nothing was changed")
        aside = reset_state(storage, reset)
    client.record_offline_command(f"kubevip raft recover --keep {','.join(keep)}")
    print(f"Epoch {count_of(new.hard_state.epoch)}; the old state is kept in {aside}. Start the daemon now.")
    return 0


def _answer(own: str) -> str:
    try:
        return input(f"Type {own} to continue: ").strip()
    except EOFError:
        return ""
