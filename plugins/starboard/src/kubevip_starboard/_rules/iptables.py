"""Computes the iptables changes by comparing the output of `iptables-save` with the desired rules.

Each instance has a chain `KUBEVIP-POOLS-INSTANCE` in the `nat` table, with one rule per network. `PREROUTING` and
`OUTPUT` jump to that chain first, before kube-proxy's `KUBE-SERVICES`. Each rule accepts the packet, which ends the
traversal of the table, so no later rule can apply DNAT. The rules have the same comments as those of kube-vip's
starboard.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip_starboard._rules.ranges import Network

BUILT_IN = ("PREROUTING", "OUTPUT")
#: kube-proxy creates this chain in iptables mode.
KUBE_PROXY = ":KUBE-SERVICES "
_PREFIX = "KUBEVIP-POOLS-"


def chain_name(instance: str) -> str:
    """Return the chain name of a kubevip instance. It has up to 26 characters, and iptables allows 28."""
    return _PREFIX + instance.upper()


def restore_text(saved: str, chain: str, networks: Iterable[tuple[str, Network]]) -> str:
    """Return the input of `iptables-restore --noflush` that accepts the networks; "" if no change is needed.

    :param saved: the output of `iptables-save -t nat`.
    :param networks: networks of one address family, each with its pool key.
    """
    wanted = [_accept(chain, key, network) for key, network in networks]
    lines = saved.splitlines()
    changes = [change for built_in in BUILT_IN for change in _first(lines, built_in, chain)]
    is_there = any(line.startswith(f":{chain} ") for line in lines)
    if is_there and not changes and _rules(lines, chain) == wanted:
        return ""
    return _restore(chain, [*wanted, *changes])


def removal_text(saved: str, chain: str) -> str:
    """Return the input of `iptables-restore --noflush` that removes our rules; "" if there are none."""
    lines = saved.splitlines()
    if not any(line.startswith(f":{chain} ") for line in lines):
        return ""
    jumps = [_deletion(rule) for built_in in BUILT_IN for rule in _rules(lines, built_in) if _target(rule) == chain]
    return _restore(chain, [*jumps, f"-X {chain}"])


def _restore(chain: str, lines: Sequence[str]) -> str:
    # Declaring the chain creates it, or flushes it if it exists.
    return "\n".join(["*nat", f":{chain} - [0:0]", *lines, "COMMIT", ""])


def _accept(chain: str, key: str, network: Network) -> str:
    return f'-A {chain} -d {network} -m comment --comment "kube-vip rule for [{key}]" -j ACCEPT'


def _first(lines: Iterable[str], built_in: str, chain: str) -> list[str]:
    """Return the changes that make a built-in chain start with exactly one jump to `chain`.

    Jumps of other kubevip instances may come earlier. Otherwise two instances would compete for the first position
    forever.
    """
    rules = _rules(lines, built_in)
    ours = [rule for rule in rules if _target(rule) == chain]
    ahead = next((rule for rule in rules if not _target(rule).startswith(_PREFIX)), None)
    if len(ours) == 1 and (ahead is None or rules.index(ours[0]) < rules.index(ahead)):
        return []
    return [*map(_deletion, ours), f"-I {built_in} 1 -j {chain}"]


def _rules(lines: Iterable[str], chain: str) -> list[str]:
    return [line for line in lines if line.startswith(f"-A {chain} ")]


def _target(rule: str) -> str:
    return rule.rpartition(" -j ")[2].partition(" ")[0]


def _deletion(rule: str) -> str:
    return rule.replace("-A ", "-D ", 1)
