"""Proposes a fix for a wrong key or value in the configuration, for error messages.

Besides typos, it knows the keywords of keepalived and HAProxy. People paste a proposal, so it has to be valid and mean
what they meant.
"""

from __future__ import annotations

import json
import re
import shlex
from typing import TYPE_CHECKING

from kubevip._plugins.spelling import did_you_mean, nearest

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Mapping, Sequence

MAX_PROPOSAL_LENGTH = 300

#: A text that YAML reads without quotes, also within [ ]: a word, a path, an option or an IPv4 address.
_PLAIN = re.compile(r"(?!(?:true|false|null)$)(?:[a-z_/]|--?[a-z])[\w./=-]*|\d+(?:\.\d+){3}", re.ASCII | re.IGNORECASE)

#: Characters that only a shell interprets, and an assignment before the program.
_NEEDS_SHELL = re.compile(r"[|&;<>$`*?(){}~\n]|^\w+=")

#: Words of keepalived and HAProxy, without "_" and "-", each with the key that has the same meaning.
_SYNONYMS = {
    word: key
    for key, words in {
        "address": "ip ipaddress",
        "backends": "server servers realserver realservers",
        "balance": "lbalgo algorithm",
        "bindTo": "bind listen",
        "certFile": "crt cert",
        "command": "script notify",
        "failBack": "preemptdelay",
        "healthCheck": "check httpchk trackscript vrrpscript",
        "id": "virtualrouterid vrid",
        "interface": "dev device",
        "interval": "advertint inter delayloop",
        "loadBalancers": "frontend frontends virtualserver virtualservers",
        "maxConnections": "maxconn",
        "onBackup": "notifybackup",
        "onFault": "notifyfault",
        "onMaster": "notifymaster",
        "password": "authpass",
        "path": "uri",
        "peers": "unicastpeer",
        "proxyProtocol": "sendproxy",
        "tls": "ssl https",
        "tries": "retries",
        "type": "mode",
        "virtualIPs": "virtualipaddress vips",
    }.items()
    for word in words.split()
}

#: Words of keepalived and HAProxy that have no equivalent key in the same section, each with advice.
_ADVICE = {
    word: advice
    for advice, words in {
        "to choose the holder, name it in the group: `groups: {NAME: {prefer: [NODE]}}`": "priority state prefer",
        "a group returns to a preferred node only if it has `failBack`": "preempt nopreempt preemptdelay",
        "a check of the node belongs to a group: `groups: {NAME: {healthCheck: ...}}`": "trackscript vrrpscript",
    }.items()
    for word in words.split()
}

_TO_OPTIONS = "; options of the proxy belong in a section named like it, such as `http: {tls: ...}` or `tcp: {...}`"

#: Advice for the load balancer types that people expect, but that do not exist.
TYPE_ADVICE: Mapping[str, str] = dict.fromkeys(
    ("https", "ssl", "tls"),
    "; to terminate TLS, write `type: http` and `http: {tls: {certificates: [{certFile: FILE}]}}`; "
    "to pass it through, write `type: tcp`",
)


def guess_key(key: str, known: Collection[str]) -> str:
    """Return the known key that `key` was probably meant to be, by meaning or else by spelling; "" if there is none."""
    word = _normalize(key)
    if word in _SYNONYMS and _SYNONYMS[word] in known:
        return _SYNONYMS[word]
    if word in _SYNONYMS or word in _ADVICE:
        return next((it for it in known if it.lower() == word), "")
    return nearest(key, known)


def explain_unknown_key(key: str, known: Collection[str], given: Mapping[object, object]) -> str:
    """Return the message for an unknown key of the mapping `given`. It proposes no key that is there already."""
    meant = guess_key(key, [it for it in known if it not in given])
    if meant:
        return f'unknown key, did you mean "{meant}"?'
    meant = guess_key(key, known)
    if meant:
        return f'unknown key; if it means "{meant}", merge it into that key'
    advice = _ADVICE.get(_normalize(key))
    if advice:
        return f"unknown key; {advice}"
    return f"unknown key{did_you_mean('', known)}{_TO_OPTIONS if 'bindTo' in known else ''}"


def _normalize(key: str) -> str:
    return key.lower().replace("_", "").replace("-", "")


def guess_lists(value: object) -> Iterator[Sequence[object]]:
    """Yield the lists that a single value may stand for, the most likely first."""
    if isinstance(value, str):
        yield re.findall(r"[^,\s]+", value)
    elif isinstance(value, int) and not isinstance(value, bool):
        yield [value]
        yield [str(value)]


def split_command(line: str) -> Sequence[str]:
    """Return the program and arguments that do what a shell does with `line`."""
    try:
        return ["sh", "-c", line] if _NEEDS_SHELL.search(line) else shlex.split(line)
    except ValueError:  # a quote is not closed
        return []


def propose_list(items: Sequence[object] | None) -> str:
    """Return "write [a, b]"; "" for no items, or for too many."""
    words = [it if isinstance(it, str) and _PLAIN.fullmatch(it) else json.dumps(it) for it in items or ()]
    proposal = f"write [{', '.join(words)}]"
    return proposal if words and len(proposal) <= MAX_PROPOSAL_LENGTH else ""
