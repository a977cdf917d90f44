"""What people and templates type is accepted where it has one meaning."""

from typing import Literal

import pytest
from attrs import frozen

from kubevip import Port, Secret, Section, structure
from kubevip.errors import ConfigError
from kubevip_source_file._reading import read_configuration
from kubevip_source_file._text.yaml import read_yaml

FILE = """apiVersion: kubevip/v1
elections: {single: {}}
virtualIPs: [%s]
loadBalancers: [{name: shop, type: http, port: "80", bindTo: %s, backends: [%s]}]
"""


def read(vip="192.0.2.75", bind_to="all", backend="b:1"):
    return read_configuration((FILE % (vip, bind_to, backend)).encode(), "c.yaml", {})[0]


@pytest.mark.parametrize(
    ("short", "long"),
    [
        ("192.0.2.81:8080", "{address: 192.0.2.81, port: 8080}"),
        ("shop.test:80", "{address: shop.test, port: 80}"),
        ('"[2001:db8::1]:80"', '{address: "2001:db8::1", port: 80}'),
        ('"https://shop.test"', '{url: "https://shop.test"}'),
        ("{address: 192.0.2.81:80, backup: true}", "{address: 192.0.2.81, port: 80, backup: true}"),
        ('{address: b, port: "80", weight: "2"}', "{address: b, port: 80, weight: 2}"),
    ],
)
def test_short_backend_equals_its_long_form(short, long):
    assert read(backend=short).load_balancers == read(backend=long).load_balancers


@pytest.mark.parametrize("backend", ["192.0.2.81", '"2001:db8::1:80"', "{address: b:80, port: 81}"])
def test_unclear_backend_gets_an_example(backend):
    with pytest.raises(ConfigError, match=r"c.yaml:4: .*like 192.168.0.81:8080"):
        read(backend=backend)


@pytest.mark.parametrize(
    ("vip", "address", "name"),
    [
        ("192.0.2.75", "192.0.2.75", "192.0.2.75"),
        ("192.0.2.75/24", "192.0.2.75", "192.0.2.75"),
        ('{address: "2001:DB8::75"}', "2001:db8::75", "2001-db8--75"),
    ],
)
def test_virtual_ip_without_a_name_is_bound_by_address(vip, address, name):
    desired = read(vip, f'["{address}"]')
    assert [(it.name, str(it.address)) for it in desired.vips] == [(name, address)]
    assert desired.load_balancers[0].bind_to == (name,)


def test_each_bad_bare_address_gets_one_error():
    with pytest.raises(ConfigError) as caught:
        read("web, 192.0.2")
    assert [it.place.path for it in caught.value.problems] == [("virtualIPs", at, "address") for at in (0, 1)]


@frozen(kw_only=True)
class Keys:
    password: Secret | None = None
    port: Port | None = None
    either: int | str = 0
    version: Literal[2, "1.3"] = 2


def read_keys(data):
    return structure(Section(provider="x", data=read_yaml(data, "c.yaml").value), Keys)


@pytest.mark.parametrize("password", ["1234", "0123", "00", "+1", "1e3", "1.50", "0x1F", "0o17"])
def test_password_of_digits_keeps_its_characters(password):
    assert read_keys(f"password: {password}".encode()).password == password


def test_quotes_matter_only_where_both_are_allowed():
    assert read_keys(b'{port: "080", either: "007", version: "2"}') == Keys(port=80, either="007")
    assert read_keys(b"version: 1.3").version == "1.3"


def test_only_a_comment_may_be_in_windows_1252():
    assert read_keys(b"# caf\xe9\npassword: caf\xc3\xa9 # \x93a\x94\n").password == "caf\xe9"
    for value in (b'"a # \xe9"', b"a#\xe9", b"| \n  # \xe9"):
        with pytest.raises(ConfigError, match=r"c.yaml:[23]: not UTF-8: byte 0xe9"):
            read_keys(b"# \xfc\npassword: " + value)
