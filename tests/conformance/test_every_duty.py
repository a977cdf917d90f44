"""Each duty of each protocol has a broken plugin in these tests, which the kit refuses with that duty's name."""

import re
from importlib import import_module

import pytest

from kubevip import abc

#: The modules of the kit, each with a word in the names of the tests that give it broken plugins.
TESTED_AS = {
    "agents": "agent",
    "announcers": "announcer",
    "candidate": "election",
    "config_sources": "source",
    "health_checks": "health_check",
    "proxies": "proxy|standby",
}


def duties(module):
    found = vars(import_module(f"kubevip_testing._checks.{module}"))
    return [it for name, it in found.items() if name.isupper() and isinstance(it, str) and it.endswith(")")]


def expected_beginnings(word):
    """Return the part before ".*" of each message that a test expects: it has to name the duty."""
    modules = [import_module(f"tests.conformance.{it}") for it in ("test_the_checks", "test_the_proxy_check")]
    tests = {name: value for module in modules for name, value in vars(module).items()}
    marks = [
        it for name in tests if re.match(f"test_.*({word})", name) for it in vars(tests[name]).get("pytestmark", ())
    ]
    rows = [row for it in marks if it.name == "parametrize" and "message" in it.args[0] for row in it.args[1]]
    return [row[-1].partition(".*")[0] for row in rows]


@pytest.mark.parametrize(("module", "duty"), [(module, it) for module in TESTED_AS for it in duties(module)])
def test_kit_refuses_a_plugin_for_each_duty(module, duty):
    assert any(re.search(it, duty) for it in expected_beginnings(TESTED_AS[module]))


@pytest.mark.parametrize(
    ("method", "module"),
    [(abc.Election.campaign, "candidate"), (abc.Announcer.announce, "announcers"), (abc.Proxy.serve, "proxies")],
)
def test_kit_knows_every_numbered_duty(method, module):
    numbers = set(re.findall(r"^ *(\d)\. ", method.__doc__, re.MULTILINE))
    assert numbers
    assert set(re.findall(r"duty (\d)", " ".join(duties(module)))) == numbers
