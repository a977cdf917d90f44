"""`kubevip raft keys ...`: creates, renews and shows the certificates of members. It needs no running daemon.

A cluster that `kubevip init` has made has no directory of keys. There, `renew --ca` changes the running members.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from kubevip.errors import NoDaemonError, how_to_install
from kubevip.status import read_status
from kubevip_election_raft._config import DEFAULT_PKI
from kubevip_election_raft._tls.keys import CERTIFICATE_FILE, FILES, Keys, KeysError, fingerprints, load_keys
from kubevip_netfilter.unit import find_daemon_uid

if TYPE_CHECKING:
    from kubevip.control import Client
    from kubevip_election_raft._tls.key_store import KeyStore

_DEFAULT_OUT = "keys"

#: By the number of each step towards a new CA, its result and the operator's next action.
_AFTER_STEP = {
    1: "members will trust the old CA and the new one. Copy the directories to all of them, then do step 2",
    2: "every member has a certificate of the new CA. Copy the directories to all of them, then do step 3",
    3: "members will trust the new CA alone. Copy the directories to all of them to finish",
}


def configure(verbs: argparse._SubParsersAction[argparse.ArgumentParser]) -> list[argparse.ArgumentParser]:
    """Add the parser of `keys`; return the parsers of its subcommands."""
    keys = verbs.add_parser("keys", help="make, renew and show the keys of members")
    actions = keys.add_subparsers(dest="keys_command", required=True, metavar="COMMAND")

    init = actions.add_parser("init", help="make a CA, and a directory of keys for each member")
    init.add_argument("--members", required=True, metavar="NAMES", help="node names, separated by commas: n1,n2,n3")
    init.set_defaults(carry_out_verb=_init)

    add = actions.add_parser("add", help="make a directory of keys for one more member")
    add.add_argument("names", nargs="+", metavar="NAME")
    add.set_defaults(carry_out_verb=_add)

    renew = actions.add_parser("renew", help="make new keys for members, or take the next step towards a new CA")
    renew.add_argument("names", nargs="*", metavar="NAME", help="default: all that have keys")
    renew.add_argument(
        "--ca",
        action="store_true",
        help="replace the CA: on all members after `kubevip init`; in a directory, do the next of three steps",
    )
    renew.set_defaults(carry_out_verb=_renew)

    for command in (init, add, renew):
        command.add_argument("--out", metavar="DIR", help=f"default: {_DEFAULT_OUT}")

    derive = actions.add_parser("derive", help="derive this machine's keys from a shared private key")
    derive.add_argument("shared", metavar="FILE", help="that key, such as /etc/kubernetes/pki/ca.key")
    derive.add_argument("--name", required=True, help="the node name of this machine")
    derive.add_argument("--out", metavar="DIR", default=str(DEFAULT_PKI), help=f"default: {DEFAULT_PKI}")
    derive.set_defaults(carry_out_verb=_derive)

    show = actions.add_parser("show", help="show the keys in a directory, and what is wrong with them")
    show.add_argument("directory", nargs="?", metavar="DIR", default=str(DEFAULT_PKI), help=f"default: {DEFAULT_PKI}")
    show.set_defaults(carry_out_verb=_show)
    return list(actions.choices.values())


def _init(args: argparse.Namespace, client: Client) -> int:
    names = [name.strip() for name in str(args.members).split(",") if name.strip()]
    store = _open(args)
    store.create(names)
    client.record_offline_command(f"kubevip raft keys init --members {','.join(names)}")
    for name in names:
        _print_directory(store.directory / name, name)
    print(f"{store.ca_directory}: this CA signs certificates: keep it safe, and away from members")
    return 0


def _add(args: argparse.Namespace, client: Client) -> int:
    store = _open(args)
    for name in args.names:
        _print_directory(store.add(name), name)
        client.record_offline_command(f"kubevip raft keys add {name}")
    return 0


def _renew(args: argparse.Namespace, client: Client) -> int:
    store = _open(args)
    if args.ca and args.names:
        raise KeysError("--ca is about all members: name none")
    if args.out is None and not store.ca_directory.exists() and _has_channel(client):
        if not args.ca:
            raise KeysError(
                "to give all members of this cluster new keys, add --ca; for a directory of keys, add --out"
            )
        _renew_on_members(client)
    if args.ca:
        step = store.replace_authority()
        client.record_offline_command("kubevip raft keys renew --ca")
        print(f"step {step.value} of 3: {_AFTER_STEP[step.value]}")
        return 0
    for name in args.names or store.members:
        _print_directory(store.renew(name), name)
        client.record_offline_command(f"kubevip raft keys renew {name}")
    return 0


def _has_channel(client: Client) -> bool:
    """Return whether this machine's daemon runs, and has the observer by which it reaches the other members."""
    try:
        services = read_status(client.request("status")).services
    except NoDaemonError:
        return False
    return any((it.kind, it.provider) == ("observer", "cluster") for it in services)


def _renew_on_members(client: Client) -> NoReturn:
    """Continue in the plugin `cluster`, which this plugin may not import."""
    words = ["token", "--new-key", "--state-dir", str(client.path.parent)]
    os.execv(sys.executable, [sys.executable, "-P", "-m", "kubevip", *words])


def _derive(args: argparse.Namespace, client: Client) -> int:
    try:
        from kubevip_election_raft._tls.derived_keys import write_keys
    except ImportError as error:
        raise _no_library(error) from None
    try:
        write_keys(Path(args.shared), args.name, Path(args.out))
    except OSError as error:
        raise KeysError(f"{error.filename}: {error.strerror}") from None
    print(f"{args.out}: for {args.name}")
    return 0


def _show(args: argparse.Namespace, client: Client) -> int:
    directory = Path(args.directory)
    # DIR is either the directory of one member, or has a subdirectory for each member.
    is_of_one = any((directory / file).exists() for file in FILES)
    directories = [directory] if is_of_one else sorted(path.parent for path in directory.glob(f"*/{CERTIFICATE_FILE}"))
    if not directories:
        raise KeysError(f"{directory}: there are no keys")
    problems = 0
    for each in directories:
        try:
            keys = load_keys(each, None if is_of_one else each.name, uid=find_daemon_uid())
        except KeysError as error:
            print(f"{each}: refused: {error}")
            problems += 1
            continue
        print(*_lines(keys), sep="\n")
        problems += len(keys.warnings)
    return 1 if problems else 0


def _lines(keys: Keys) -> Iterator[str]:
    until = "forever" if keys.valid_until is None else f"until {keys.valid_until:%Y-%m-%d %H:%M} UTC"
    yield f"{keys.directory}: {', '.join(keys.names)}, valid {until}, SHA-256 {fingerprints(keys.certificate)[0]}"
    for fingerprint in fingerprints(keys.trusted):
        yield f"  trusts the CA {fingerprint}"
    for warning in keys.warnings:
        yield f"  warning: {warning}"


def _open(args: argparse.Namespace) -> KeyStore:
    """Return the key store at `--out`. The import is late, because the library `cryptography` is optional."""
    try:
        from kubevip_election_raft._tls.key_store import KeyStore
    except ImportError as error:
        raise _no_library(error) from None
    return KeyStore(Path(_DEFAULT_OUT if args.out is None else args.out))


def _no_library(error: ImportError) -> KeysError:
    return KeysError(
        f"making keys needs the library cryptography, on this machine alone: {how_to_install('keys')} ({error})"
    )


def _print_directory(directory: Path, name: str) -> None:
    print(f"{directory}: for {name}; its files belong in {DEFAULT_PKI} there")
