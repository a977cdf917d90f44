"""Registers the agent "acme" and the command `kubevip acme`. Imports are late, because every command loads this module.

| module | job |
|---|---|
| `_records` | what is known about a certificate, and when to order it |
| `_damage` | whether a record is intact |
| `_store`, `_members` | keep the records on the disk, and on the other members |
| `_agent` | orders what is due |
| `_ca`, `_client` | one request to the CA, in a process of its own |
| `_problems`, `_description`, `_command` | the status, `kubevip check`, and `kubevip acme` |
"""

from __future__ import annotations

from argparse import SUPPRESS
from typing import TYPE_CHECKING

from kubevip import Command, Provider, hookimpl
from kubevip_acme._config import AcmeConfig

if TYPE_CHECKING:
    import argparse
    from collections.abc import Iterable
    from contextlib import AbstractAsyncContextManager

    from kubevip import AgentProvider, Description, Host, Outlook
    from kubevip.abc import Agent
    from kubevip.control import Client


def open_acme(config: AcmeConfig, host: Host) -> AbstractAsyncContextManager[Agent]:
    """Open the agent."""
    from kubevip_acme._agent import open_agent

    return open_agent(config, host)


def describe_acme(config: AcmeConfig, outlook: Outlook) -> Description:
    """List the names, and report what the configuration lacks for them."""
    from kubevip_acme._description import describe

    return describe(config, outlook)


ACME = Provider(
    name="acme",
    summary="Get and renew certificates from Let's Encrypt or another ACME CA, for all members",
    config=AcmeConfig,
    open=open_acme,
    describe=describe_acme,
    claims=lambda config: "the automatic certificates",
    problem_kinds={
        "acme-differs": "On another member, the agent has other names or does not run.",
        "acme-failed": "The last order of a certificate has failed.",
        "acme-missing": "This node has no certificate for a name yet.",
        "acme-unsaved": "This node cannot write its certificates to the disk.",
        "acme-unshared": "This node knows no other member, although its group may move.",
    },
)


@hookimpl
def kubevip_agents() -> Iterable[AgentProvider]:
    """Provide the agent."""
    yield ACME


def _configure(parser: argparse.ArgumentParser) -> None:
    actions = parser.add_subparsers(dest="action", required=True, metavar="ACTION")
    renew = actions.add_parser("renew", help="order new certificates at once, and wait for the result")
    renew.add_argument("names", nargs="+", metavar="NAME", help="one of the `names` of the agent acme")
    replace = actions.add_parser(
        "replace-account", help="register a new account, deactivate the old one, and renew all certificates"
    )
    for action in (renew, replace):
        for option in ("--instance", "--state-dir"):  # as people write it: `kubevip acme renew NAME --instance blue`
            action.add_argument(option, default=SUPPRESS, help=SUPPRESS)


def _run(parsed: argparse.Namespace, client: Client) -> int:
    from kubevip_acme._command import renew, replace_account

    if parsed.action == "renew":
        return renew(parsed.names, client)
    return replace_account(client)


@hookimpl
def kubevip_commands() -> Iterable[Command]:
    """Register the command."""
    yield Command(
        name="acme",
        summary="renew automatic certificates, or replace their account",
        configure=_configure,
        run=_run,
        category="configure",
    )
