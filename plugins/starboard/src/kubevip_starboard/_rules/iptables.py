"""The rules of iptables for the ranges: compares the output of `iptables-save` with the wanted rules.

The table `nat` has a chain of the instance, `KUBEVIP-POOLS-INSTANCE`, with a rule for each network. `PREROUTING` and
`OUTPUT` begin with a jump to it, so that it comes before kube-proxy's `KUBE-SERVICES`. The rules accept: that ends the
table for the packet, and nothing gives it another destination. Their comments are those of kube-vip's starboard.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from kubevip_starboard._rules.ranges import Network

BUILT_IN = ("PREROUTING", "OUTPUT")
#: A chain that kube-proxy makes in its iptables mode.
KUBE_PROXY = ":KUBE-SERVICES "
_PREFIX = "KUBEVIP-POOLS-"


def chain_name(instance: str) -> str:
    """Return the name of the chain of an instance of kubevip; 28 characters are the limit, and 26 the most."""
    return _PREFIX + instance.upper()


def restore_text(saved: str, chain: str, networks: Iterable[tuple[str, Network]]) -> str:
    """Return the input of `iptables-restore --noflush` that accepts the networks; "" if no change is needed.

    :param saved: the output of `iptables-save -t nat`.
    :param networks: of one family, each with the key that names it.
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
    # naming the chain creates it, or empties it
    return "\n".join(["*nat", f":{chain} - [0:0]", *lines, "COMMIT", ""])


def _accept(chain: str, key: str, network: Network) -> str:
    return f'-A {chain} -d {network} -m comment --comment "kube-vip rule for [{key}]" -j ACCEPT'


def _first(lines: Iterable[str], built_in: str, chain: str) -> list[str]:
    """Return the changes after which a chain begins with one jump to ours.

    Only the chains of other instances may come before it, or two of them would move theirs for ever.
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
