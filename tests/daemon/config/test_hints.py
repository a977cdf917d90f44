"""A fix that a message proposes makes the file valid, and means what the user meant."""

import re

import pytest
import yaml
from tests.support.check_command import check
from tests.support.users import outside_user_namespace

GOOD = """\
apiVersion: kubevip/v1
elections:
  vrrp: {id: 51, interval: 1s, unicast: false, members: [{name: n1}, {name: n2}]}
groups:
  web:
    prefer: [n1, n2]
    healthCheck: {type: exec, command: [test, -e, /run/primary], rise: 2}
virtualIPs:
- {name: web, address: 192.0.2.9, interface: lo, announce: [address, route]}
loadBalancers:
- {name: site, type: tcp, port: 80, bindTo: [web], tcp: {maxConnections: 9}, backends: [{address: b1, port: 80}]}
"""

#: The right text, and a mistake in its place.
MISTAKES = [
    ("[test, -e, /run/primary]", "test -e /run/primary"),
    ("[n1, n2]", "n1, n2"),
    ("[address, route]", "address route"),
    ("false", "no"),
    ("id:", "virtual_router_id:"),
    ("interval:", "advert_int:"),
    ("interface:", "dev:"),
    ("healthCheck:", "track_script:"),
    ("command:", "script:"),
    ("backends:", "servers:"),
    ("bindTo:", "bind:"),
    ("maxConnections:", "maxconn:"),
    ("virtualIPs:", "virtual_ipaddress:"),
    ("prefer:", "prefered:"),
    ("type: tcp", "mode: tcp"),
]


def apply_hint(mistake, output):
    if meant := re.search(r'unknown key, did you mean "(\w+)"', output):
        return re.sub(r"\w+", meant[1], mistake, count=1)
    return re.search(r"\(write (.*?)\)$", output, re.MULTILINE)[1]


@pytest.mark.parametrize(("right", "mistake"), MISTAKES)
@outside_user_namespace
def test_proposed_fix_restores_the_file(right, mistake, tmp_path):
    status, output = check(GOOD.replace(right, mistake, 1), tmp_path)
    assert status == 78
    fixed = GOOD.replace(right, apply_hint(mistake, output), 1)
    assert fixed == GOOD
    assert check(fixed, tmp_path)[0] == 0


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("sleep 1", ["sleep", "1"]),
        ("true", ["true"]),
        ("grep -q 'a, b: c' /run/x", ["grep", "-q", "a, b: c", "/run/x"]),
        ("ls /run | grep -q x", ["sh", "-c", "ls /run | grep -q x"]),
    ],
)
@outside_user_namespace
def test_proposed_command_does_what_the_line_does(line, words, tmp_path):
    _, output = check(GOOD.replace("[test, -e, /run/primary]", f'"{line}"'), tmp_path)
    proposal = apply_hint(line, output)
    assert yaml.safe_load(proposal) == words
    assert check(GOOD.replace("[test, -e, /run/primary]", proposal), tmp_path)[0] == 0


@pytest.mark.parametrize(
    ("right", "mistake", "advice"),
    [
        ("interface: lo", "priority: 150", "`groups: {NAME: {prefer: [NODE]}}`"),
        ("rise: 2", "nopreempt: true", "only if it has `failBack`"),
        ("type: tcp, port: 80, bindTo: [web], tcp: {maxConnections: 9}", "type: https, port: 80, bindTo: all", "tls:"),
        ("tcp: {maxConnections: 9}", "tls: {}", "such as `http: {tls: ...}`"),
        ("port: 80, bindTo", 'port: "70000", bindTo', 'got "70000"\n'),
        ("port: 80, bindTo", "port: 80, ports: 81, bindTo", "merge it into that key"),
    ],
)
def test_message_proposes_nothing_that_would_mislead(right, mistake, advice, tmp_path):
    _, output = check(GOOD.replace(right, mistake), tmp_path)
    assert advice in output
    assert "did you mean" not in output
