"""`init --pair` hears the VRRP routers of its network; a real keepalived advertises."""

from ipaddress import ip_address

import pytest
from tests.support.networks.pair import ADDRESSES, open_pair

from kubevip_cluster._setup.router_ids import choose_id, listen_for_ids
from kubevip_lab._network import sandbox

INSTANCE = """
vrrp_instance r{id} {{
  state MASTER
  interface e0
  virtual_router_id {id}
  priority 255
  version {version}
  virtual_ipaddress {{
    {address}
  }}
}}
"""


@pytest.mark.parametrize(("address", "expected"), [("192.0.2.51", 51), ("192.0.2.0", 255), ("2001:db8::175", 0x75)])
def test_id_is_the_last_byte_of_the_address(address, expected):
    assert choose_id(ip_address(address)) == expected


@pytest.mark.netns
@pytest.mark.slow
def test_machine_hears_routers_of_all_kinds(tmp_path):
    def body():
        with open_pair(tmp_path) as pair:
            pair.watched = ["10.77.0.201", "10.77.0.202"]
            assert pair.run("lb1", "ip", "address", "add", "fe80::70/64", "dev", "e0", "nodad")[0] == 0
            other = INSTANCE.format(id=51, version=2, address="10.77.0.201")
            pair.start("lb1", "keepalived", other + INSTANCE.format(id=53, version=3, address="fe80::203/64"))
            pair.start("lb2", "keepalived", INSTANCE.format(id=52, version=3, address="10.77.0.202"))
            pair.wait_until(lambda: len(pair.answers) == 2)
            with pair.network.hosts["lb2"].entered():
                return {str(router_id): sender for router_id, sender in listen_for_ids("e0").items()}

    heard = sandbox.call(body)
    assert ip_address(heard.pop("53")).is_link_local
    assert heard == {"51": ADDRESSES["lb1"], "52": ADDRESSES["lb2"]}
