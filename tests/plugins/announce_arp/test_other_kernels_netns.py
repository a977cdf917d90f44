"""Kernels that lack a part of nf_tables, or refuse to end some sockets. This kernel gets requests that it refuses."""

from __future__ import annotations

import errno
from typing import TYPE_CHECKING, Any

import pytest
from anyio.to_thread import run_sync
from tests.plugins.announce_arp.address_rig import QUIET, VIP4, Recorded, Shell, Wire, addresses
from tests.plugins.announce_arp.connections import Server, is_ended
from tests.support.waiting import until

from kubevip.errors import AnnounceError
from kubevip.testing import make_tenure
from kubevip_announce_arp._address.assigning import will
from kubevip_announce_arp._address.instance import open_fence
from kubevip_announce_arp._config import FencePolicy
from kubevip_announce_arp._examination import _fence
from kubevip_announce_arp.plugin import ADDRESS
from kubevip_netfilter import nftables as nft
from kubevip_netfilter import sock_diag

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = [pytest.mark.netns, pytest.mark.anyio, pytest.mark.on_asyncio]


def remove_arp_family(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(nft._FAMILY_HEADERS, nft.ARP, b"\4\0\0\0")


async def test_traffic_is_fenced_without_the_arp_family(
    wire: Wire, shell: Shell, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    remove_arp_family(monkeypatch)
    recorded = Recorded(tmp_path)
    async with ADDRESS.open(QUIET, recorded.host) as announcer:
        reason = "the kernel lacks CONFIG_NF_TABLES_ARP, so the fence stops IP traffic but not ARP"
        assert (announcer.status()["unfenced"], announcer.soonest_takeover_seconds) == (reason, 4.5)
        async with announcer.announce(VIP4, make_tenure(group="api"), recorded.report):
            assert await run_sync(wire.answers, "10.9.0.100") == {"arp", "ping"}
            assert (await addresses(shell))["10.9.0.100"]["valid_life_time"] <= 2
            assert list(will.withdraw(recorded.wills[-1])) == []  # the peers wait until the address is gone
    assert shell("nft list ruleset") == ""


async def test_lapsed_lease_stops_traffic_without_the_arp_family(
    wire: Wire, shell: Shell, monkeypatch: pytest.MonkeyPatch
) -> None:
    remove_arp_family(monkeypatch)
    fence, _ = open_fence("test", FencePolicy.AUTO)
    assert fence is not None
    fence.add([("api", VIP4.address.packed)])
    shell("ip address add 10.9.0.100/32 dev e0; nft add table ip other")
    fence.check()
    assert (await run_sync(wire.answers, "10.9.0.100"), fence.restores) == ({"arp"}, 0)
    fence.close_sockets()


@pytest.mark.parametrize(
    ("lacking", "option"),
    [("arp", "CONFIG_NF_TABLES_ARP"), ("hash", "CONFIG_NFT_HASH"), ("fib", "CONFIG_NFT_FIB_INET")],
)
async def test_missing_option_is_named(
    wire: Wire, shell: Shell, lacking: str, option: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if lacking == "arp":
        remove_arp_family(monkeypatch)
    else:
        batch, name = nft.batch, lacking.encode() + b"\0"

        def spoil(changes: Any, first: int) -> Any:
            return batch([it._replace(attributes=it.attributes.replace(name, name.upper())) for it in changes], first)

        monkeypatch.setattr(nft, "batch", spoil)
    with pytest.raises(AnnounceError, match=f"the kernel lacks {option}$"):
        open_fence("test", FencePolicy.REQUIRED)
    assert _fence().fact == f"the kernel lacks {option}"
    assert shell("nft list ruleset") == ""


async def test_refusal_to_end_sockets_does_not_last(
    wire: Wire, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """First the kernel refuses all sockets, and then a closed one beside the others, as Linux before 6.0 does."""
    end, server = sock_diag._end, Server()
    async with ADDRESS.open(QUIET, Recorded(tmp_path).host) as announcer:
        for term, refusing in enumerate((lambda *_: [], end), 1):
            monkeypatch.setattr(sock_diag, "_end", lambda *given, it=refusing: [errno.EOPNOTSUPP, *it(*given)])
            async with announcer.announce(VIP4, make_tenure(group="api", term=term), lambda health: None):
                client, _ = server.connect("10.9.0.100")
            await until(lambda: "cannot be ended" in caplog.text)
        assert await run_sync(is_ended, client, 20)
    assert caplog.text.count("cannot be ended") == 1
