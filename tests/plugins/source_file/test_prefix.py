"""The prefix that the address of a virtual IP may have, in both formats and in kube-vip's variables."""

from __future__ import annotations

import pytest

from kubevip import Desired
from kubevip.errors import ConfigError
from kubevip_source_file._reading import read_configuration

NATIVE = """\
apiVersion: kubevip/v1
elections: {{single: {{}}}}
virtualIPs: [{{name: api, address: "{}", interface: eth0}}]
"""
ORIGINAL = "{{vip: '{}', singleNode: true, gratuitousARP: true}}"


def read(text: str, **environment: str) -> Desired:
    return read_configuration(text.encode(), "c.yaml", environment)[0]


@pytest.mark.parametrize("form", [NATIVE, ORIGINAL])
@pytest.mark.parametrize(
    ("written", "address", "length"),
    [
        ("192.168.0.75", "192.168.0.75", None),
        ("192.168.0.75/24", "192.168.0.75", 24),
        ("192.168.0.75/32", "192.168.0.75", None),
        ("10.0.0.0/31", "10.0.0.0", 31),
        ("2001:db8::75/64", "2001:db8::75", 64),
        ("2001:db8::75/128", "2001:db8::75", None),
    ],
)
def test_address_may_have_a_prefix(form: str, written: str, address: str, length: int | None) -> None:
    (vip,) = read(form.format(written)).vips
    assert (str(vip.address), vip.prefix_length) == (address, length)


@pytest.mark.parametrize("form", [NATIVE, ORIGINAL])
@pytest.mark.parametrize(
    ("written", "why"),
    [
        ("192.168.0.75/33", 'expected a prefix length of 1-32 after the "/", got "33"'),
        ("192.168.0.75/0", "expected a prefix length of 1-32"),
        ("192.168.0.75/", 'got "nothing"'),
        ("192.168.0.75/255.255.255.0", "(write /24)"),
        ("192.168.0.75/24/24", 'got "24/24"'),
        ("192.168.0.0/24", "192.168.0.0 is the address of the subnet 192.168.0.0/24 itself"),
        ("192.168.0.255/24", "192.168.0.255 is the broadcast address of 192.168.0.0/24"),
        ("2001:db8::75/129", "expected a prefix length of 1-128"),
    ],
)
def test_wrong_prefix_is_refused_with_the_right_one(form: str, written: str, why: str) -> None:
    with pytest.raises(ConfigError) as refused:
        read(form.format(written))
    (problem,) = refused.value.problems
    assert why in problem.message
    assert problem.place.line > 0


@pytest.mark.parametrize(
    ("variable", "address", "length"),
    [
        ({"vip_subnet": "24"}, "192.168.0.75", 24),
        ({"vip_subnet": "/24"}, "192.168.0.75", 24),
        ({"vip_cidr": "32"}, "192.168.0.75", None),
        ({"vip_cidr": "32"}, "2001:db8::75", None),
        ({"vip_subnet": "24,64"}, "2001:db8::75", 64),
        ({"vip_subnet": "auto,auto"}, "192.168.0.75", None),
        ({"vip_subnet": "16", "vip_cidr": "24"}, "192.168.0.75", 16),
        ({"vip_subnet": "16"}, "192.168.0.75/24", 24),
    ],
)
def test_variables_of_kube_vip_say_the_prefix(variable: dict[str, str], address: str, length: int | None) -> None:
    (vip,) = read(ORIGINAL.format(address), **variable).vips
    assert vip.prefix_length == length


def test_wrong_variable_is_named() -> None:
    with pytest.raises(ConfigError, match=r"vip_subnet.*expected a prefix length"):
        read(ORIGINAL.format("192.168.0.75"), vip_subnet="wide")
