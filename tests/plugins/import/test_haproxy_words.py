"""`kubevip import` splits HAProxy's lines as HAProxy does: the arguments of server options, and variables."""

import re
import subprocess

import pytest
import yaml
from tests.support.networks.pair import find_program

from kubevip_import._command import convert
from kubevip_import._draft import RemarkKind
from kubevip_import._files import File
from kubevip_import._writing import summarize, write_draft

SECRET = "s3cret"


def write_file(*lines, settings=()):
    timeouts = ("defaults", "mode http", "timeout connect 5s", "timeout client 30s", "timeout server 30s")
    return "\n".join(("global", *settings, *timeouts, "listen shop", *lines, ""))


def run(text):
    """Return the load balancers, the reasons of the lost lines, and all that the command prints."""
    draft = convert([File(name="haproxy.cfg", text=text)])
    lost = [it.reason for it in draft.remarks if it.kind is RemarkKind.LOST]
    output = write_draft(draft)
    return yaml.safe_load(output).get("loadBalancers"), lost, output + "\n".join(summarize(draft))


def list_comments(output):
    return "".join(re.findall(r"(?m)^(?:#|lost: |- .?haproxy.cfg).*", output))


@pytest.mark.parametrize("option", ["on-error fastinter", "track backup", "agent-send disabled", "namespace ssl"])
def test_argument_of_a_lost_option_is_no_option(option):
    expected, _, _ = run(write_file("bind :80", "server a 192.0.2.1:80 check fall 5"))
    balancers, lost, _ = run(write_file("bind :80", f"server a 192.0.2.1:80 check {option} fall 5 non-stick"))
    assert balancers == expected
    assert [it.split()[-1] for it in lost] == [option.split()[0], "non-stick"]


@pytest.mark.process
def test_each_server_option_of_haproxy_has_its_arguments(tmp_path):
    (tmp_path / "cfg").write_text(write_file("bind :80"))
    command = [find_program("haproxy"), "-dKcfg", "-q", "-c", "-f", tmp_path / "cfg"]
    listed = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    options = dict(re.findall(r"(?m)^\s+server <name> <addr> ([\w-]+)(?: \+(\d))?$", listed))
    assert len(options) > 70
    for option, count in options.items():
        if option not in ("source", "usesrc", "backup", "no-backup"):  # the first two count their arguments themselves
            balancers, _, _ = run(write_file("bind :80", f"server a 192.0.2.1:80 {option} backup"))
            assert ("backup" in balancers[0]["backends"][0]) == (not count), option


#: Each with the port of the server that HAProxy reads, if the environment has PORT=81.
PORTS = [
    (["setenv PORT 82"], '"192.0.2.1:$PORT"', 82),
    (["presetenv PORT 82"], '"192.0.2.1:${PORT}"', 81),
    (["presetenv OTHER 82", "presetenv OTHER 83"], '192.0.2.1:"$OTHER"', 82),
    ([], '"192.0.2.1:${PORT-82}"', 81),
    (["unsetenv PORT"], '"192.0.2.1:${PORT-82}"', 82),
    (["resetenv"], '"192.0.2.1:${PORT-82}"', 82),
    (["resetenv PORT"], '"192.0.2.1:${PORT-82}"', 81),
    (["setenv BOTH 192.0.2.1:8"], '"$BOTH${NONE-}2"', 82),
    (['setenv NEXT "${PORT}0"'], '"192.0.2.1:$NEXT"', 810),
    (['setenv ALL "192.0.2.1:82  weight 2"'], '"${ALL[*]}"', 82),
    ([], '"192.0.2.1:${.LINE}"', 9),
]


@pytest.mark.parametrize(("settings", "words", "port"), PORTS)
def test_variable_has_the_value_that_haproxy_reads(monkeypatch, settings, words, port):
    monkeypatch.setenv("PORT", "81")
    (balancer,), lost, _ = run(write_file("bind :80", f"server a {words}", settings=settings))
    assert (balancer["backends"][0]["port"], lost) == (port, [])


@pytest.mark.process
@pytest.mark.parametrize(("settings", "words", "port"), [it for it in PORTS if "[*]" not in it[1]])  # one word only
def test_haproxy_reads_the_same_value(tmp_path, settings, words, port):
    (tmp_path / "cfg").write_text(write_file("bind :80", f".notice {words}", settings=settings))
    command = [find_program("haproxy"), "-c", "-f", tmp_path / "cfg"]
    printed = subprocess.run(command, env={"PORT": "81"}, capture_output=True, text=True, check=False).stderr
    assert re.search(rf"192\.0\.2\.1:{port}\b", printed)


def test_environment_fills_addresses_ports_times_and_paths(monkeypatch):
    values = {"PORT": "8443", "HOST": "192.0.2.7", "TIME": "7s", "CERT": "/etc/ssl/a.pem", "NETWORK": "10.7.0.0/16"}
    text = write_file(
        'bind ":$PORT" ssl crt "$CERT"',
        'timeout connect "$TIME"',
        'http-request deny if { src "$NETWORK" }',
        'server a "$HOST:80" check port "$PORT" inter "$TIME"',
    )
    expected, _, _ = run(re.sub(r"\$(\w+)", lambda found: values[found[1]], text))
    for name, value in values.items():
        monkeypatch.setenv(name, value)
    balancers, lost, output = run(text)
    assert (balancers, lost) == (expected, [])
    assert [it for it in values.values() if it in list_comments(output)] == []


@pytest.mark.parametrize(
    "line",
    [
        'http-request set-header X-Token "$TOKEN"',
        'http-request set-header X-Token "${TOKEN-none}"',
        'http-request set-header X-Token "$COPY"',
        'http-request deny unless { src 10.0.0.0/8 } { hdr(x-key) "$TOKEN" }',
        'server b 192.0.2.2:80 maxconn "$TOKEN"',
        'server b 192.0.2.2:80 check inter "$TOKEN"',
    ],
)
def test_environment_fills_nothing_else(monkeypatch, line):
    monkeypatch.setenv("TOKEN", SECRET)
    _, lost, output = run(write_file("bind :80", "server a 192.0.2.1:80", line, settings=['setenv COPY "$TOKEN"']))
    assert (bool(lost), SECRET in output) == (True, False)
    assert ("lostAccessRules" in output) == ("deny" in line)


def test_remarks_name_variables_and_never_values():
    lines = ['bind ":$NO_SUCH_PORT"', "bind :80", 'server a 192.0.2.1:80 rise "$KEY" check', 'lua "${NO_KEY-s3cret}"']
    _, lost, output = run(write_file(*lines, settings=[f"setenv KEY {SECRET}", f"presetenv OLD {SECRET}"]))
    assert len([it for it in lost if "NO_SUCH_PORT" in it]) == 1
    assert ("$KEY" in output, SECRET in output) == (True, False)


@pytest.mark.parametrize(
    "lines",
    [
        ['server b 192.0.2.2:80 "$KEY"'],
        ['server b 192.0.2.2:80 "$KEY(1)"'],
        ['server b 192.0.2.2:80 "${LIST[*]}"'],
        ['server b 192.0.2.2:80 "${NO_KEY-s3cret}"'],
        ['bind :81 "$KEY"'],
        ['http-request deny if "$KEY"'],
        ['http-request deny if !"$KEY"'],
        ['cookie id insert domain "$KEY"', "server b 192.0.2.2:80 cookie b"],
    ],
    ids=str,
)
def test_reason_of_a_remark_has_no_value(lines):
    settings = [f"setenv KEY {SECRET}", f'setenv LIST "check {SECRET}"']
    _, lost, output = run(write_file("bind :80", "server a 192.0.2.1:80", *lines, settings=settings))
    assert (bool(lost), SECRET in output) == (True, False)


@pytest.mark.parametrize(
    ("settings", "word", "names"),
    [
        ([], '"${DB-192.0.2.1}"', ["DB"]),
        (["presetenv DB 192.0.2.1"], '"$DB"', ["DB"]),
        (['setenv HOST "${DB-192.0.2.1}"'], '"$HOST"', ["DB"]),
        (["setenv DB 192.0.2.1"], '"${DB-192.0.2.2}"', []),
    ],
)
@pytest.mark.parametrize("line", ["server b {}:80", "http-request deny unless {{ src {} }}"])
def test_default_is_named_because_haproxy_may_have_a_value(settings, word, names, line):
    text = write_file("bind :80", "server a 192.0.2.9:80", line.format(word), settings=settings)
    draft = convert([File(name="haproxy.cfg", text=text)])
    reasons = [it.reason for it in draft.remarks if it.kind is RemarkKind.CHANGED]
    assert re.findall(r"\bDB\b", " ".join(reasons)) == names


@pytest.mark.parametrize("word", ["$HOME", "'$HOME'", '"\\$HOME"'])
def test_header_has_variables_only_in_double_quotes(word):
    balancers, lost, _ = run(write_file("bind :80", "server a 192.0.2.1:80", f"http-request set-header X-A {word}"))
    assert ("$HOME" in str(balancers), lost) == (True, [])


def test_address_has_variables_without_quotes(monkeypatch):
    monkeypatch.setenv("PORT", "81")
    (balancer,), lost, _ = run(write_file("bind :${PORT}", "server a $HOST:$PORT", settings=["setenv HOST 192.0.2.1"]))
    assert (balancer["port"], balancer["backends"], lost) == (81, [{"address": "192.0.2.1", "port": 81}], [])


def test_variable_that_keeps_doubling_is_refused():
    settings = ["setenv A 1", *['setenv A "$A$A"'] * 100]
    _, lost, _ = run(write_file("bind :80", 'server a "192.0.2.1:$A"', settings=settings))
    assert any("variable A" in it for it in lost)
