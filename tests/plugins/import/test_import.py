"""`kubevip import`: whole files, single lines, both machines' files, and files that are spoilt at random."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path
from random import Random

import pytest
import yaml
from tests.support.users import outside_user_namespace

from kubevip import Kind, Machine
from kubevip.errors import ConfigError
from kubevip_daemon._cli.main import main
from kubevip_import._command import convert
from kubevip_import._draft import MISSING_FEATURE, RemarkKind
from kubevip_import._files import File, read_file
from kubevip_import._haproxy.keywords import KEYWORDS
from kubevip_import._statement import Statement
from kubevip_import._writing import write_draft
from kubevip_source_file._text.yaml import read_yaml

FILES = Path(__file__).with_name("files")
INSTANCE = "vrrp_instance web {\ninterface eth0\nvirtual_router_id 51\nvirtual_ipaddress {\n192.0.2.75\n}\n%s\n}\n"
TRACKED = 'vrrp_script chk {\nscript "%s"\n%s\n}\n' + INSTANCE.replace("%s", "track_script {\nchk\n}")
LISTEN = "listen shop\nbind :80\n%s\nserver s1 192.0.2.81:8080 %s\n"


def run(*texts: str, machines=("", "", "")):
    """Return the configuration, and the texts of the lines that are lost."""
    files = [File(name=f"f{it}.conf", text=text, machine=machines[it]) for it, text in enumerate(texts)]
    draft = convert(files)
    return yaml.safe_load(write_draft(draft)), [it.text for it in draft.remarks if it.kind is RemarkKind.LOST]


@outside_user_namespace
def test_import_prints_the_expected_file(capsys, monkeypatch) -> None:
    monkeypatch.chdir(FILES)
    assert main(["import", "haproxy.cfg", "keepalived.conf"]) == 0  # so `check` accepts it
    printed = capsys.readouterr()
    assert printed.out == (FILES / "expected.yaml").read_text()
    assert printed.err.startswith("converted: 1 group, 3 virtual IPs, 4 load balancers. 0 lines lost, ")


def test_import_fails_and_names_a_line_that_is_lost(tmp_path, capsys) -> None:
    (tmp_path / "k").write_text(INSTANCE % "virtual_rules {\nfrom 10.0.0.0/8 table 1\n}")
    assert main(["import", str(tmp_path / "k")]) == 1
    printed = capsys.readouterr()
    assert f"lost: {tmp_path}/k:7: virtual_rules" in printed.err
    assert f"#     {tmp_path}/k:8: from 10.0.0.0/8 table 1\napiVersion" in printed.out


@pytest.mark.parametrize(("text", "message"), [(None, "cannot be read"), ("a: b\n", "no configuration of keepalived")])
def test_import_refuses_other_files(tmp_path, capsys, text, message) -> None:
    if text:
        (tmp_path / "k").write_text(text)
    assert main(["import", str(tmp_path / "k")]) == 78
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("name", ["keepalived.conf", "haproxy.cfg"])
def test_check_names_import_for_a_foreign_file(capsys, name) -> None:
    assert main(["check", str(FILES / name)]) == 78
    assert f"`kubevip import {FILES / name}`" in capsys.readouterr().out


@pytest.mark.parametrize(
    "save",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.replace("\n", "\r").encode("utf-16"),
        lambda text: ("# caf\xe9\n" + text.replace(" ", "\xa0")).encode("cp1252"),
        lambda text: re.sub('"(.*)"', "\u201c\\1\u201d", text).encode(),
    ],
)
def test_import_reads_a_file_however_it_was_saved(tmp_path, save) -> None:
    text = TRACKED % ("/bin/check now", "")
    (tmp_path / "k").write_bytes(save(text))
    assert yaml.safe_load(write_draft(convert([read_file(tmp_path / "k")]))) == run(text)[0]


@pytest.mark.parametrize(
    ("lines", "election", "fail_back"),
    [
        ("", {"version": 2, "interval": "1s", "priority": 100}, "0s"),
        ("nopreempt", {}, "never"),
        ("nopreempt\nstate MASTER\npriority 7", {"priority": 7}, "0s"),
        ("state MASTER", {"priority": 255}, "0s"),
        ("preempt_delay 300", {}, "300s"),
        ("advert_int 0.3", {"interval": "1s"}, "0s"),
        ("version 3\nadvert_int 0.1", {"version": 3, "interval": "100ms"}, "0s"),
        ("version 3", {"version": 3, "interval": "1s"}, "0s"),
        ("version 3\nadvert_int 0.25", {"version": 3, "interval": "250ms"}, "0s"),
        ("authentication {\nauth_type PASS\nauth_pass 1e3\n}", {"password": "1e3"}, "0s"),
        ("authentication {\nauth_type PASS\nauth_pass 123456789\n}", {"password": "12345678"}, "0s"),
        ("authentication {\nauth_type PASS;\nauth_pass x\n}", {"password": None}, "0s"),
        ("authentication {\nauth_type PASS\nauth_pass x\n}\nstrict_mode", {"password": None}, "0s"),
        ("virtual_ipaddress {\n192.0.2.76 192.0.2.77\n}", {"addresses": None}, "0s"),
        ("virtual_ipaddress {\n2001:db8::75\n}", {"addresses": ["192.0.2.75"]}, "0s"),
    ],
)
def test_instance_gets_what_keepalived_makes_of_its_lines(lines, election, fail_back) -> None:
    text = write_draft(convert([File(name="k", text=INSTANCE % lines)]))
    config = read_yaml(text.encode(), "k").value
    assert {key: config["elections"]["web"].get(key) for key in election} == election
    assert config["groups"]["web"]["failBack"] == fail_back


@pytest.mark.parametrize(
    ("script", "check"),
    [
        ("killall -0 haproxy", {"type": "process", "name": "haproxy"}),
        ("/usr/sbin/pidof nginx", {"type": "process", "name": "nginx"}),
        ("/bin/systemctl is-active --quiet haproxy", {"type": "process", "name": "haproxy"}),
        ("pgrep ngin", {"type": "exec", "command": ["pgrep", "ngin"]}),
        ("/etc/check.sh 'a b'", {"type": "exec", "command": ["/etc/check.sh", "a b"], "privileged": True}),
        (
            "ss -l | grep -q :514 &>/dev/null",
            {"type": "exec", "command": ["bash", "-c", "ss -l | grep -q :514 &>/dev/null"], "privileged": True},
        ),
    ],
)
def test_script_becomes_a_check(script, check) -> None:
    config, lost = run(TRACKED % (script, "weight -20\ninterval 3\ntimeout 10"))
    timing = {"interval": "3s", "timeout": "10s", "rise": 1, "fall": 1, "weight": -20}
    assert (config["groups"]["web"]["healthCheck"], lost) == ([check | timing], [])


def test_script_that_would_have_no_effect_is_pointed_out() -> None:
    text = (TRACKED % ("/root/check.sh", "weight 2")).replace("eth0", "eth0\npriority 255")
    assert "priority 255 takes no weight" in write_draft(convert([File(name="k", text=text)]))


def test_script_of_another_user_is_not_privileged() -> None:
    config, _ = run("global_defs {\nscript_user nobody\n}\n" + TRACKED % ("/etc/check.sh", ""))
    assert "privileged" not in config["groups"]["web"]["healthCheck"][0]


def test_check_of_haproxy_goes_with_haproxy_and_counts_as_passed() -> None:
    config, _ = run(TRACKED % ("killall -0 haproxy", "weight 2"), LISTEN % ("", ""))
    assert ("healthCheck" in config["groups"]["web"], config["elections"]["web"]["priority"]) == (False, 102)


def test_each_script_keeps_its_weight_and_one_without_withdraws() -> None:
    scripts = "".join(
        f"vrrp_script {name} {{\nscript /{name}\n{more}\n}}\n"
        for name, more in zip("abc", ("weight 5", "", ""), strict=True)
    )
    group = run(scripts + INSTANCE % "track_script {\na\nb weight -20\nc\n}")[0]["groups"]["web"]
    assert ([it.get("weight") for it in group["healthCheck"]], group["whenUnfit"]) == ([5, -20, None], "withdraw")


@pytest.mark.parametrize(
    ("lines", "lost"),
    [("notify_master /etc/up.sh", "observers.web"), ("track_interface {\neth1\n}", "groups.web.healthCheck")],
)
def test_script_of_one_machine_is_lost(lines, lost) -> None:
    assert lost in run(INSTANCE % lines, INSTANCE % "")[1]


@pytest.mark.parametrize(
    ("lines", "timeout"), [("", "4s"), ("advert_int 255", "1020s"), ("version 3\nadvert_int 0.01", "1s")]
)
def test_notify_scripts_wait_four_advertisement_intervals(lines, timeout) -> None:
    hook = run(INSTANCE % f"notify_backup /etc/down.sh\n{lines}")[0]["observers"]["web"]
    assert (hook["timeout"], hook["whenLate"]) == (timeout, "continue")


def test_files_of_both_machines_become_one() -> None:
    unicast = "unicast_src_ip 192.0.2.%d\nunicast_peer {\n192.0.2.%d\n}\n"
    backup = (INSTANCE % (unicast % (2, 1) + "nopreempt")).replace("web", "other").replace("eth0", "ens3")
    config, lost = run(backup, INSTANCE % (unicast % (1, 2) + "priority 150"), machines=("lb2", "lb1"))
    assert config["elections"]["other"] == {
        "type": "vrrp",
        "id": 51,
        "interface": "auto",
        "peers": ["192.0.2.1", "192.0.2.2"],
        "version": 2,
        "interval": "1s",
        "members": [
            {"name": "lb2", "priority": 100, "address": "192.0.2.2"},
            {"name": "lb1", "priority": 150, "address": "192.0.2.1"},
        ],
    }
    assert (config["groups"], lost) == ({"other": {"election": "other", "failBack": "0s"}}, [])


def test_difference_between_the_machines_is_lost() -> None:
    assert run(INSTANCE % "advert_int 2", INSTANCE % "")[1] == ["elections.web.interval"]


def test_conditional_lines_name_the_members() -> None:
    config, _ = run("@lb1 $P=150\n@^lb1 $P=90\n" + INSTANCE % "priority $P\n@lb2 state BACKUP")
    assert config["elections"]["web"]["members"] == [{"name": "lb1", "priority": 150}, {"name": "lb2", "priority": 90}]


@pytest.mark.parametrize(
    ("lines", "proxy", "options", "lost"),
    [
        ("", "nft", {"balance": "roundRobin", "masquerade": False}, []),
        ("persistence_timeout 50", "nft", {"clientAffinity": True, "masquerade": False}, []),
        ("lb_algo lc\nprotocol UDP", "nft", {"balance": "roundRobin", "masquerade": False}, ["lb_algo lc"]),
        ("lb_algo rr\nlb_kind TUN", "nft", {"balance": "roundRobin", "masquerade": True}, ["lb_kind TUN"]),
        ("lb_algo wlc\nlb_kind DR", "nft", {"direct": True}, []),
        ("lvs_sched sh\nlvs_method DR", "nft", {"direct": True, "clientAffinity": True}, []),
    ],
)
def test_virtual_server_gets_the_proxy_that_balances_alike(lines, proxy, options, lost) -> None:
    config, found = run(
        INSTANCE % "" + f"virtual_server 192.0.2.75 80 {{\n{lines}\nreal_server 192.0.2.81 80 {{\n}}\n}}"
    )
    assert (config["loadBalancers"][0][proxy], found) == (options, lost)


def test_direct_routing_keeps_the_port_and_checks_the_other() -> None:
    server = "real_server 192.0.2.81 8080 {\nTCP_CHECK {\n}\n}"
    config, _ = run(INSTANCE % "" + f"virtual_server 192.0.2.75 80 {{\nlb_kind DR\n{server}\n}}")
    (balancer,) = config["loadBalancers"]
    assert (balancer["backends"], balancer["healthCheck"]["port"]) == ([{"address": "192.0.2.81", "port": 80}], 8080)


def test_missing_brace_costs_no_instance() -> None:
    second = (INSTANCE % "").replace("web", "db").replace("51", "52").replace(".75", ".76")
    assert [*run((INSTANCE % "")[:-2] + second + "}")[0]["groups"]] == ["web", "db"]


@pytest.mark.parametrize(
    "text",
    [
        "global_defs {\nfrobnicate 1\n}\n" + INSTANCE % "",
        "global_defs {\numask 077\n}\n" + INSTANCE % "",
        INSTANCE % "frobnicate_delay 1",
        INSTANCE % "virtual_ipaddress {\n192.0.2.76 peer 192.0.2.77\n}",
        INSTANCE % "virtual_routes {\n10.0.0.0/8 via 192.0.2.1 or 192.0.2.2\n}",
        INSTANCE % "virtual_routes {\n10.0.0.0/8 via 192.0.2.1 table office\n}",
        INSTANCE % "virtual_routes {\n10.0.0.0/8 via ::1\n}",
        TRACKED % ("/etc/check.sh", "user postgres"),
    ],
)
def test_line_of_keepalived_is_lost_unless_known_as_harmless(text) -> None:
    assert len(run(text)[1]) == 1


def test_startup_delay_and_virtual_routes_are_kept() -> None:
    lines = "src 192.0.2.75 to 10.0.0.0/8 gw 192.0.2.1 table 7\ndefault dev eth1 metric 5\nblackhole 2001:db8::/32"
    config, lost = run("global_defs {\nvrrp_startup_delay 5.5\n}\n" + INSTANCE % f"virtual_routes {{\n{lines}\n}}")
    assert (config["elections"]["web"]["startupDelay"], lost) == ("5500ms", [])
    assert config["virtualIPs"][0]["announce"][2]["virtual-routes"]["routes"] == [
        {"to": "10.0.0.0/8", "via": "192.0.2.1", "source": "192.0.2.75", "table": 7},
        {"to": "0.0.0.0/0", "interface": "eth1", "metric": 5},
        {"to": "2001:db8::/32", "type": "blackhole"},
    ]
    assert "/sys/class/net/eth1/carrier" in config["groups"]["web"]["healthCheck"][0]["command"]


@pytest.mark.parametrize(
    "text",
    [
        INSTANCE % "track_interface {\neth1\n}",
        "vrrp_track_process site {\nprocess nginx\n}\n" + INSTANCE % "track_process {\nsite\n}",
    ],
)
def test_busy_machine_does_not_fail_what_keepalived_tracks_through_the_kernel(text) -> None:
    config, lost = run(text)
    (check,) = config["groups"]["web"]["healthCheck"]
    assert (check["interval"], check["timeout"], lost) == ("1s", "10s", [])


def test_check_of_a_real_server_asks_as_keepalived_does() -> None:
    servers = "real_server 192.0.2.81 80 {\nHTTP_GET {\nurl {\npath /z\n}\n}\n}\nreal_server 192.0.2.82 80 {\n}"
    config, lost = run(INSTANCE % "" + f"virtual_server 192.0.2.75 80 {{\n{servers}\n}}")
    (balancer,) = config["loadBalancers"]
    assert ([it.get("check") for it in balancer["backends"]], lost) == ([None, False], [])
    assert [balancer["healthCheck"][key] for key in ("send", "status", "interval", "retryInterval")] == [
        "GET /z HTTP/1.0\r\nUser-Agent: KeepAliveClient\r\nHost: ${backend}\r\n\r\n",
        "200-299",
        "60s",
        "3s",
    ]


@pytest.mark.parametrize("fault", ["script", "address", "subnet", "extras"])
def test_exit_status_does_not_depend_on_the_machine(tmp_path, capsys, monkeypatch, fault) -> None:
    (script := tmp_path / "check").write_text("#!/bin/sh\n")
    script.chmod(0o777)
    direct = "virtual_server 192.0.2.75 80 {\nlb_kind DR\nreal_server 203.0.113.81 80 {\n}\n}" * (fault == "subnet")
    (tmp_path / "k").write_text(TRACKED % (script if fault == "script" else "/no/check", "") + direct)
    if fault == "address":
        monkeypatch.setattr(Machine, "is_own", lambda *_: True)
    if fault == "extras":
        monkeypatch.setattr("kubevip_import._command.installed_providers", lambda: {kind: {} for kind in Kind})
    assert main(["import", str(tmp_path / "k")]) == 0
    assert "this machine" in capsys.readouterr().err


def test_import_fails_when_no_machine_would_accept_the_result(tmp_path, capsys) -> None:
    (tmp_path / "k").write_text(INSTANCE % "" + "virtual_server 192.0.2.75 80 {\nreal_server 192.0.2.75 80 {\n}\n}")
    assert main(["import", str(tmp_path / "k")]) == 1
    assert "`kubevip check` refuses line" in capsys.readouterr().err


@pytest.mark.parametrize("text", ["include k\n" * 50, "$A=${A}${A}x\ninclude $A\n", "include missing.conf\n"])
def test_endless_or_missing_include_is_lost(tmp_path, text) -> None:
    (tmp_path / "k").write_text(text)
    assert RemarkKind.LOST in {it.kind for it in convert([read_file(tmp_path / "k")]).remarks}


@pytest.mark.parametrize(
    ("lines", "options", "check"),
    [
        ("option httpchk", "", None),
        ("", "check port 8008 inter 500", {"type": "tcp", "port": 8008, "interval": "500ms", "timeout": "500ms"}),
        ("option httpchk GET /z\nhttp-check expect status 200", "check check-ssl", {"type": "https", "status": 200}),
        ("option httpchk", "check", {"send": "OPTIONS / HTTP/1.0\r\n\r\n", "status": None}),
        (
            "option httpchk\nhttp-check send meth PUT uri /z ver HTTP/1.1 hdr Host a.b body x",
            "check",
            {"send": "PUT /z HTTP/1.1\r\nhost: a.b\r\ncontent-length: 1\r\nconnection: close\r\n\r\nx"},
        ),
        ("option httpchk\nhttp-check expect ! rstatus ^5", "check", {"status": "200-499"}),
        ("option httpchk GET /z\noption ssl-hello-chk", "check", {"type": "tcp", "path": None}),
        ("timeout check 10s\ntimeout connect 10s", "check inter 1s", {"connectTimeout": "1s", "timeout": "10s"}),
        ("timeout check 10s\ntimeout connect 1s", "check", {"connectTimeout": "1s", "retryInterval": "2s"}),
        ("", "check fastinter 500 downinter 9s", {"retryInterval": "500ms", "downInterval": "9s"}),
        (
            "option tcp-check\ntcp-check send a\ntcp-check expect string b\n"
            "tcp-check expect rstring ^c\ntcp-check send d",
            "check",
            {"send": "a", "expect": "b", "then": [{"expectPattern": "^c"}, {"send": "d"}]},
        ),
    ],
)
def test_server_gets_the_check_that_haproxy_runs(lines, options, check) -> None:
    config, lost = run(LISTEN % (lines, options))
    found = config["loadBalancers"][0].get("healthCheck")
    assert (found and {key: found.get(key) for key in check}, lost) == (check, [])


CHECK = "option httpchk GET /z\nhttp-check expect status 200"


@pytest.mark.parametrize(
    ("text", "left_out"),
    [
        (LISTEN % (CHECK, "check") + "server s2 192.0.2.82:80", []),
        (LISTEN % (CHECK, "") + "server s2 192.0.2.82:80 check", []),
        (f"defaults\n{CHECK}\n" + LISTEN % ("", "check") + "listen blog\nbind :81\nserver s2 192.0.2.82:80", []),
        (LISTEN % (CHECK, ""), CHECK.splitlines()),
    ],
    ids=["last server unchecked", "first server unchecked", "shared defaults", "no server checked"],
)
def test_check_is_left_out_only_if_no_server_uses_it(text, left_out) -> None:
    remarks = [it for it in convert([File(name="h", text=text)]).remarks if it.kind is RemarkKind.LEFT_OUT]
    assert [it.text for it in remarks] == left_out
    assert all("servers that have `check`" in it.reason for it in remarks)


def test_server_without_a_check_stays_beside_checked_ones() -> None:
    config, lost = run(LISTEN % ("", "") + "server s2 192.0.2.82:80 check")
    (balancer,) = config["loadBalancers"]
    assert ([it.get("check") for it in balancer["backends"]], "healthCheck" in balancer, lost) == (
        [False, None],
        True,
        [],
    )


@pytest.mark.parametrize(
    ("lines", "keys"),
    [
        ("option http-server-close", {"reuseConnections": False, "keepAliveTimeout": None}),
        ("option forceclose", {"reuseConnections": False, "keepAliveTimeout": "0s"}),
        ("option httpclose\noption http-keep-alive", {"reuseConnections": None, "keepAliveTimeout": None}),
        ("option http-server-close\nno option http-server-close", {"reuseConnections": None}),
        ("timeout http-keep-alive 2s", {"keepAliveTimeout": "2s"}),
        ("option forwardfor header X-Real-IP", {"requestHeaders": {"clientAddress": ["X-Real-IP"]}}),
        ("option forwardfor header X-Real-IP\noption forwardfor", {"requestHeaders": None}),
        (
            "option forwardfor header X-Old\noption forwardfor header X-New",
            {"requestHeaders": {"clientAddress": ["X-New"]}},
        ),
        ("http-request set-header X-Real-IP %[src]", {"trustedProxies": None}),
    ],
)
def test_line_for_http_becomes_its_key(lines, keys) -> None:
    config, lost = run(LISTEN % (f"mode http\n{lines}", ""))
    assert ({key: config["loadBalancers"][0]["http"].get(key) for key in keys}, lost) == (keys, [])


@pytest.mark.parametrize(
    ("line", "pattern", "to"),
    [
        (r"reqrep ^([^\ :]*)\ /static/(.*) \1\ /\2", "^/static/(.*)", r"/\1"),
        (r"reqrep ^([^\ ]*\ /)api[/]?(.*) \1v2/\2", "^/api[/]?(.*)", r"/v2/\1"),
        ("http-request set-path %[path,regsub(^/api/,/)]", "^/api/(.*)", r"/\1"),
    ],
)
def test_rewrite_becomes_a_route(line, pattern, to) -> None:
    config, lost = run(LISTEN % (f"mode http\n{line}", ""))
    (route,) = config["loadBalancers"][0]["http"]["routes"]
    assert (route["rewritePath"], lost) == ([{"pattern": pattern, "to": to}], [])


def test_rule_that_tests_a_rewritten_path_is_lost() -> None:
    rule = "http-request deny if { path_beg /admin }"
    assert run(LISTEN % (f"mode http\nhttp-request set-path /x%[path]\n{rule}", ""))[1] == [rule]


@pytest.mark.parametrize(("options", "is_lost"), [("", False), ("init-addr none", True)])
def test_name_that_only_haproxys_resolvers_may_know_is_lost(options, is_lost) -> None:
    text = f"resolvers d\nnameserver a 10.0.0.2:8600\nlisten a\nbind :80\nserver s web.consul:80 resolvers d {options}"
    assert bool(run(text)[1]) == is_lost


def test_tcp_is_routed_by_server_name() -> None:
    rule = "use_backend git if { req.ssl_sni -i git.example.org } or { req_ssl_sni -m end .apps.example.org }"
    assert set(run(LISTEN % (rule, "") + "backend git\nserver g 2001:db8::9:443\n")[1]) == {rule}  # nothing waits
    rule += "\ntcp-request inspect-delay 5s\ntcp-request content accept if { req.ssl_hello_type 1 }"
    config, lost = run(LISTEN % (rule, "") + "backend git\nserver g 2001:db8::9:443\n")
    names = ("git.example.org", "*.apps.example.org")
    assert config["loadBalancers"][0]["tcp"]["routes"] == [
        {"serverName": it, "backends": ["[2001:db8::9]:443"]} for it in names
    ]
    assert lost == []


@pytest.mark.parametrize(
    "line",
    [
        "bind /run/shop.sock",
        "bind :82 accept-proxy",
        "bind :443 ssl",
        "use_backend shop if !{ path_beg /x }",
        "use_backend shop if { path_end .php }",
        "http-request deny if { path_beg /admin }",
        "server s2 192.0.2.82:<NodePort>",
        "server s2 192.0.2.82:80 agent-check",
        "server s2 192.0.2.82:80 minconn 5",
        "http-check disable-on-404",
        "tcp-check send-lf %[date]",
        "timeout frobnicate 5s",
        "stats frobnicate",
        "compression algo gzip",
        "mode health",
        "balance uri",
        "monitor-uri /up",
        "timeout connect soon",
        "frobnicate",
    ],
)
def test_line_of_haproxy_is_lost_and_not_guessed_at(line) -> None:
    config, lost = run(LISTEN % ("", "") + line)
    assert (set(lost), len(config["loadBalancers"])) == ({line}, 1)


@pytest.mark.parametrize(
    "line",
    [
        "stats auth admin:hunter2",
        "http-check send hdr Authorization hunter2",
        "tcp-check send AUTH\\ hunter2",
        "userlist staff\nuser bob insecure-password hunter2",
    ],
)
def test_comments_show_no_secret(line) -> None:
    text = write_draft(convert([File(name="h", text=LISTEN % ("", "check") + line)]))
    assert " ...\n" in text
    assert "hunter2" not in text


def test_comment_says_that_the_client_is_named_anyway() -> None:
    draft = convert([File(name="h", text=LISTEN % ("mode http\noption forwardfor", ""))])
    assert "always sends X-Forwarded-For" in write_draft(draft)


def test_second_backup_waits_for_the_first() -> None:
    config, lost = run(LISTEN % ("", "backup") + "server s2 192.0.2.82:80 backup")
    assert ([it.get("weight") for it in config["loadBalancers"][0]["backends"]], lost) == ([None, None], [])
    assert config["loadBalancers"][0]["tcp"]["backups"] == "first"


@pytest.mark.parametrize(
    "line",
    [
        "http-request deny if { path_reg ^/[[:digit:]] }",
        "http-request replace-uri (.*) /x",
        "http-request set-path /%[hdr(host)]",
        "http-request set-header Connection close",
        "use_backend shop if { method CONNECT }",
        "http-request deny unless { method GET CONNECT }",
        "http-request deny if { url_sub key= }",
        "http-request deny if { path_beg /a%20b }",
        "http-request deny if { src office.example }",
        "http-request deny if { src -f /no/such/file }",
        "http-request deny if { hdr(X-One) a }",
        "http-request deny if nobody",
        "http-request auth",
        "stick match dst",
        "http-request set-header X-Two b if { path / }",
        "http-request set-header X-Real-Port %[src_port]",
        "http-request redirect location https://%[hdr(host)]/",
        "http-response set-header X-Two b if { status 404 }",
        "tcp-request content reject if { path / }",
        "option forwardfor header X-Real-IP if-none",
        "errorloc 503 https://sorry.example",
        "stick on src table other",
        "bind :443 ssl crt /etc/site.pem ssl-min-ver TLSv1.0",
        "server s2 192.0.2.82:443 ssl ca-file /etc/ca.pem",
    ],
)
def test_line_for_http_is_lost_where_kubevip_would_act_otherwise(line) -> None:
    assert set(run(LISTEN % ("mode http\nhttp-request set-header X-One a", "") + line)[1]) == {line}


@pytest.mark.parametrize(
    "line",
    [
        "h1-case-adjust host HOST",
        "tune.http.maxhdr 500",
        ".if 0",
        "tune.frobnicate 1",
        "maxconnrate 10",
    ],
)
def test_global_line_that_is_not_about_the_process_is_lost(line) -> None:
    assert run(f"global\n{line}\n" + LISTEN % ("", ""))[1] == [line]


@pytest.mark.parametrize(
    ("lines", "is_trusted"),
    [
        ("", True),
        ("http-request deny if { src 192.0.2.9 }", False),
        ("http-request set-header X-Forwarded-For %[src]", False),
    ],
)
def test_what_clients_say_of_themselves_is_passed_on_unless_it_would_be_believed(lines, is_trusted) -> None:
    config, _ = run(LISTEN % (f"mode http\n{lines}", ""))
    assert ("trustedProxies" in config["loadBalancers"][0]["http"]) == is_trusted


def test_listen_that_is_only_a_backend_loses_no_guard_in_silence() -> None:
    text = (
        "frontend f\nbind :80\ndefault_backend app\nlisten app\nmode http\nhttp-request auth\nserver s 192.0.2.81:80\n"
    )
    assert run(text)[1] == ["http-request auth"]


def test_rules_for_connections_stay_with_their_port() -> None:
    guarded = LISTEN % ("tcp-request connection reject unless { src 10.0.0.0/8 }", "")
    config, _ = run(guarded + "frontend f\nbind :81\ndefault_backend shop\n")
    assert [it["tcp"].get("sourceRanges") for it in config["loadBalancers"]] == [["10.0.0.0/8"], None]


def test_server_name_that_never_wins_or_leads_nowhere_gives_its_servers_no_clients() -> None:
    rules = ["tcp-request inspect-delay 5s", "tcp-request content accept if { req.ssl_hello_type 1 }"]
    for backend, name in (("app", "-m end .example.org"), ("admin", "admin.example.org"), ("hole", "b.test")):
        rules.append(f"use_backend {backend} if {{ req.ssl_sni {name} }}")
    backends = "backend app\nserver s 192.0.2.82:1\nbackend admin\nserver s 192.0.2.83:1\nbackend hole\n"
    config, lost = run(LISTEN % ("\n".join(rules), "") + backends)
    assert ([it["address"] for it in config["loadBalancers"][0]["backends"]], lost) == (
        ["192.0.2.82", "192.0.2.81"],
        [],
    )
    assert config["loadBalancers"][0]["tcp"]["routes"][1:] == [{"serverName": "b.test", "reject": True}]


DELAY = "tcp-request inspect-delay 5s\n"
WAIT = DELAY + "tcp-request content accept if { req.ssl_hello_type 1 }\n"
SHOP, APP = ["192.0.2.81:8080"], ["192.0.2.82:1"]


@pytest.mark.parametrize(
    ("rules", "routes"),
    [
        (WAIT, {}),
        (WAIT + "use_backend app if { req.ssl_hello_type 1 }", {"*": APP}),
        (WAIT + "use_backend app unless { req.ssl_ver gt 0 }", {"*": SHOP}),
        (WAIT + "tcp-request content reject", {"*": SHOP}),
        (DELAY + "tcp-request content reject unless { req.ssl_sni -m found }", {"*": SHOP, "": None}),
        (
            WAIT + "use_backend shop if { req.ssl_sni a.test }\nuse_backend app if { req.ssl_sni b.test }",
            {"b.test": APP},
        ),
        (
            WAIT + "use_backend app if { req.ssl_sni -m end .test } !{ req.ssl_sni a.test }",
            {"*.test": APP, "a.test": SHOP, None: SHOP},
        ),
    ],
)
def test_tcp_gets_only_the_routes_that_it_needs(rules, routes) -> None:
    config, lost = run(LISTEN % (rules, "") + "backend app\nserver s 192.0.2.82:1\n")
    written = config["loadBalancers"][0]["tcp"].get("routes", [])
    assert ({it.get("serverName"): it.get("backends") for it in written}, lost) == (routes, [])


@pytest.mark.parametrize(
    "rules",
    [
        "tcp-request content reject unless { req.ssl_hello_type 1 }",
        WAIT + "mode http\ntcp-request content reject",
        WAIT + "tcp-request content reject if { src 10.0.0.0/8 }",
        DELAY + "tcp-request content reject if { req.ssl_ver lt 3.3 }",
        DELAY + "tcp-request content reject if HTTP",
        DELAY + "tcp-request content accept if { req.ssl_sni -m sub a }\ntcp-request content reject",
    ],
)
def test_refusal_that_no_route_can_express_is_lost(rules) -> None:
    assert run(LISTEN % (rules, ""))[1] == rules.splitlines()[-1:]


REJECT = "tcp-request content reject"
TO_APP = "use_backend app if { req.ssl_sni a.test }\n"
PLAIN_TO_APP = "use_backend app if !{ req.ssl_hello_type 1 }"


def run_tcp(rules: str, options: str = "", app: str = "server s 192.0.2.82:1"):
    """Return the only load balancer and the lost lines. `options` are those of the default backend's server."""
    config, lost = run(LISTEN % (rules, options) + f"backend app\n{app}\n")
    [balancer] = config["loadBalancers"]
    return balancer, lost


@pytest.mark.parametrize(("start", "reject"), [(DELAY, f"{REJECT} if WAIT_END"), (WAIT, REJECT)])
@pytest.mark.parametrize("test", ["HTTP", "WAIT_END", "{ req.payload(0,3) -m str SSH }", "{ req_ssl_ver 2:3.1 }"])
def test_unknown_accept_is_lost_only_with_a_later_reject(start, reject, test) -> None:
    accept = f"tcp-request content accept if {test}"
    plain, _ = run_tcp("")
    assert run_tcp(start + accept) == (plain, [])
    assert run_tcp(f"{start}{accept}\n{reject}") == (plain, [accept, reject])


def test_lost_accept_of_a_client_certificate_opens_no_port() -> None:
    rules = "tcp-request content accept if { ssl_c_used }\n" + REJECT
    config, _ = run(LISTEN % (rules, "") + "listen other\nbind :81\nserver s 192.0.2.82:1\n")
    assert [it["name"] for it in config["loadBalancers"]] == ["other"]


def test_lost_accept_does_not_open_an_allowlist(tmp_path) -> None:
    rules = f"acl known src -f {tmp_path}/missing\ntcp-request content accept if known\n{REJECT}"
    balancer, lost = run_tcp("tcp-request content accept if { src 10.0.0.0/8 }\n" + rules)
    assert (balancer["tcp"]["sourceRanges"], lost) == (["10.0.0.0/8"], rules.splitlines()[1:])
    config, _ = run(LISTEN % (rules, "") + "listen other\nbind :81\nserver s 192.0.2.82:1\n")
    assert [it["name"] for it in config["loadBalancers"]] == ["other"]


@pytest.mark.parametrize("refusal", [WAIT + REJECT, DELAY + REJECT + " unless { req.ssl_sni a.test }"])
@pytest.mark.parametrize(
    ("rules", "options"),
    [("stick-table type ip size 1\nstick on dst\n", "check"), ("", "check on-marked-up shutdown-backup-sessions")],
)
def test_tls_only_port_keeps_its_single_active_server(refusal, rules, options) -> None:
    assert run_tcp(rules + refusal, options) == (run_tcp(rules, options)[0], ["bind :80"])


def test_allowlist_for_ssh_does_not_block_https() -> None:
    app = REJECT + " unless { src 10.0.0.0/8 }\nserver s 192.0.2.82:22"
    assert run_tcp(WAIT + PLAIN_TO_APP, app=app) == (run_tcp("")[0], [PLAIN_TO_APP])


def test_routes_that_share_servers_get_one_check() -> None:
    rules = WAIT + TO_APP + "use_backend other if { req.ssl_sni b.test }\nserver t 192.0.2.82:1 check port 7"
    app = "server s 192.0.2.82:1 check port 8\nbackend other\nserver s 192.0.2.81:8080 check port 9"
    balancer, lost = run_tcp(rules, "check port 7", app)
    assert ([it["healthCheck"]["port"] for it in balancer["tcp"]["routes"]], {*lost}) == ([8, 8, 8], {"listen shop"})


@pytest.mark.parametrize("app", ["server s abns@app", "server-template s 3 app.test:1", "dispatch 192.0.2.82:1"])
def test_backend_with_lost_servers_is_no_refusal(app) -> None:
    balancer, lost = run_tcp(WAIT + TO_APP, app=app)
    assert (balancer, {*lost}) == (run_tcp("")[0], {app, TO_APP.strip()})


@pytest.mark.parametrize("refusal", [REJECT, f"default_backend closed\nbackend closed\n{REJECT}"])
def test_port_stays_when_its_use_backend_is_lost(refusal) -> None:
    rule = "use_backend %[req.ssl_sni,lower]"
    config, lost = run(f"frontend f\nbind :443\n{WAIT}{rule}\n{refusal}\n")
    assert ([it["port"] for it in config["loadBalancers"]], lost) == ([443], [rule])


@pytest.mark.parametrize("rules", ["use_backend shop if { req.ssl_sni b.test }\n" + TO_APP + REJECT, PLAIN_TO_APP])
def test_default_backend_decides_on_the_proxy_header(rules) -> None:
    balancer, lost = run_tcp(WAIT + rules, app="server s 192.0.2.82:1 send-proxy")
    assert (balancer["tcp"].get("proxyProtocol"), lost) == (None, ["backend app"])


def test_ssh_backend_keeps_its_check_and_longer_timeout() -> None:
    app = "timeout server 2h\nserver s 192.0.2.82:22 check port 8"
    balancer, lost = run_tcp("timeout server 50s\n" + WAIT + PLAIN_TO_APP, "check port 7", app)
    assert (balancer["tcp"]["idleTimeout"], lost) == ("2h", [])
    assert [it["healthCheck"]["port"] for it in (balancer, *balancer["tcp"]["routes"])] == [8, 7]


def test_routed_default_backend_keeps_its_own_check() -> None:
    rules = WAIT + "use_backend shop if { req.ssl_sni a.test }\nuse_backend app if { req.ssl_sni b.test }"
    config, lost = run(LISTEN % (rules, "check port 7") + "backend app\nserver s 192.0.2.82:1 check port 8\n")
    balancer = config["loadBalancers"][0]
    assert ([it["healthCheck"]["port"] for it in (balancer, *balancer["tcp"]["routes"])], lost) == ([7, 8], [])


def test_page_of_statistics_takes_no_other_line_with_it() -> None:
    page = "listen page\nmode http\nbind :90\nstats uri /stats\n"
    config, lost = run(page + "monitor-uri /up\nlog-forward sys\nbind :514\n")
    assert [it["answer"]["status"] for it in config["loadBalancers"][0]["http"]["routes"]] == [200, 403, 503]
    assert (lost, run(page)[0].get("loadBalancers")) == (["log-forward sys", "bind :514"], None)


def test_port_of_a_whole_family_beside_one_of_its_addresses_is_lost() -> None:
    assert run(LISTEN % ("", "") + "listen two\nbind 127.0.0.1:80\nserver s 192.0.2.82:80\n")[1] == [
        "bind 127.0.0.1:80"
    ]


def test_work_grows_with_the_number_of_servers_and_no_faster(monkeypatch) -> None:
    looks = []
    begins = Statement.begins
    monkeypatch.setattr(Statement, "begins", lambda *arguments: looks.append(1) or begins(*arguments))

    def count(servers):
        looks.clear()
        lines = "".join(f"server s{it} 10.0.{it // 250}.{it % 250 + 1}:80 check\n" for it in range(servers))
        convert([File(name="h", text=LISTEN % ("option httpchk", "check") + lines)])
        return len(looks)

    assert count(1000) <= 10 * count(100)


@pytest.mark.parametrize("name", ["keepalived.conf", "haproxy.cfg"])
def test_no_line_is_dropped_in_silence(name) -> None:
    """An unknown line is put behind each line in turn."""
    lines = (FILES / name).read_text().splitlines()
    for number in range(len(lines)):
        text = "\n".join([*lines[: number + 1], "frobnicate 7", *lines[number + 1 :]])
        remarks = convert([File(name=str(FILES / name), text=text)]).remarks
        assert number + 2 in {it.line for it in remarks}, lines[number]


@pytest.mark.computing
@pytest.mark.parametrize("name", ["keepalived.conf", "haproxy.cfg"])
def test_spoilt_files_crash_nothing(name) -> None:
    rng = Random(36)
    words = re.findall(r"\S+|\n", (FILES / name).read_text() + (FILES / "conf.d/dns.conf").read_text())
    odd = [
        "{",
        "}",
        '"',
        "'",
        "\\",
        "\n",
        "-1",
        "0",
        "1e9",
        "9" * 30,
        "\0",
        "\u0663",
        "::",
        "$LAN",
        "@a",
        "#",
        "\x85",
        "",
    ]
    for _ in range(100):
        spoilt = [rng.choice(odd + words[::9]) if rng.random() < 0.04 else it for it in words]
        try:
            draft = convert([File(name="spoilt", text=" ".join(spoilt))])
        except ConfigError:
            continue
        assert read_yaml(write_draft(draft).encode(), "out").value["apiVersion"] == "kubevip/v1"


@pytest.mark.parametrize(
    ("lines", "timeout"),
    [("", "30s"), ("option abortonclose", "1s"), ("option abortonclose\nno option abortonclose", "30s")],
)
def test_abandoned_request_lasts_as_long_as_with_haproxy(lines, timeout) -> None:
    config, lost = run(LISTEN % (f"mode http\ntimeout server 30s\n{lines}", ""))
    options = config["loadBalancers"][0]["http"]
    assert (options["halfClosedTimeout"], options["keepAbsoluteUrls"], lost) == (timeout, True, [])


@pytest.mark.parametrize(("retries", "tries"), [(0, 1), (3, None), (5, 6)])
def test_default_retries_become_the_default_tries(retries, tries) -> None:
    config, _ = run(LISTEN % (f"retries {retries}", ""))
    assert config["loadBalancers"][0]["tcp"].get("tries") == tries


def test_port_of_forward_proxies_is_lost_for_connect() -> None:
    assert run((LISTEN % ("mode http", "")).replace(":80\n", ":3128\n"))[1] == ["bind :3128"]


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        (INSTANCE % "nopremept", "keepalived has no such keyword; did you mean `nopreempt`?"),
        (INSTANCE % "track_file {\nx\n}", "kubevip lacks this feature"),
        (LISTEN % ("balanse source", ""), "HAProxy has no such keyword; did you mean `balance`?"),
        (LISTEN % ("option httpchek", ""), "did you mean `httpchk`?"),
        (LISTEN % ("option ldap-check", ""), "kubevip lacks this feature"),
        (LISTEN % ("compression algo gzip", ""), "kubevip lacks this feature"),
        (LISTEN % ("", "chekc"), "HAProxy has no such keyword"),
        (LISTEN % ("", "agent-port 99"), "kubevip lacks the option agent-port"),
        (LISTEN % ("bind :81 accept-proxy", ""), "list only the networks of your proxies in `proxyProtocolFrom`"),
    ],
)
def test_lost_line_is_a_mistake_or_a_missing_feature(text, reason) -> None:
    remarks = convert([File(name="f", text=text)]).remarks
    (found,) = {remark.reason for remark in remarks if remark.kind is RemarkKind.LOST}
    assert reason in found


@pytest.mark.parametrize(
    ("block", "check"),
    [
        ("DNS_CHECK {\n}", {"type": "dns", "query": ".", "queryType": "SOA", "fall": 4}),
        ("DNS_CHECK {\ntype a\nname x.test\n}", {"query": "x.test", "queryType": "A", "connectTimeout": None}),
        ("UDP_CHECK {\npayload 0a 0b\nrequire_reply 0cXX\n}", {"sendHex": "0a0b", "expectPattern": r"(?s)^\x0c."}),
    ],
)
def test_checks_of_udp_servers_are_converted(block, check) -> None:
    server = "virtual_server 192.0.2.75 53 {\nlb_algo rr\nprotocol UDP\nreal_server 192.0.2.81 53 {\n%s\n}\n}\n"
    config, lost = run(server % block)
    assert ({key: config["loadBalancers"][0]["healthCheck"].get(key) for key in check}, lost) == (check, [])


@pytest.mark.parametrize(
    ("line", "option", "source", "is_lost"),
    [
        ("source 192.0.2.75", "", "192.0.2.75", False),
        ("source 192.0.2.75", "source 192.0.2.76:0", "192.0.2.76", False),
        ("source 0.0.0.0", "", None, False),
        ("source 0.0.0.0 usesrc clientip", "", None, True),
        ("", "source 192.0.2.75:1000-2000", None, True),
    ],
)
def test_source_address_is_converted(line, option, source, is_lost) -> None:
    config, lost = run(LISTEN % (line, option))
    assert (config["loadBalancers"][0]["tcp"].get("sourceAddress"), bool(lost)) == (source, is_lost)


@pytest.mark.parametrize(
    ("lines", "options", "key"),
    [
        ("stick-table type ip size 1 nopurge\nstick on dst", "check", "singleBackend"),
        ("stick-table type integer size 1\nstick on int(1)", "check", "singleBackend"),
        ("", "check on-marked-up shutdown-backup-sessions", "closeBackupConnections"),
    ],
)
def test_one_active_database_is_converted(lines, options, key) -> None:
    config, lost = run(LISTEN % (lines, options) + "server s2 192.0.2.82:8080 check backup\n")
    assert (config["loadBalancers"][0]["tcp"][key], lost) == (True, [])


@pytest.mark.parametrize(
    ("options", "keys"),
    [
        ("verify none sni req.hdr(Host),field(1,:)", {"verify": False, "serverNameFromHost": True}),
        ("sni ssl_fc_sni verifyhost a.test", {"serverName": "a.test"}),
        ("sni str(b.test) verifyhost a.test ciphers AES128-SHA", {"serverName": "b.test", "ciphers": "AES128-SHA"}),
    ],
)
def test_server_name_and_ciphers_are_kept(options, keys) -> None:
    config, lost = run("global\nssl-default-server-ciphers HIGH\n" + LISTEN % ("mode http", f"ssl {options}"))
    assert (config["loadBalancers"][0]["http"]["backendTls"], lost) == ({"ciphers": "HIGH"} | keys, [])


@pytest.mark.parametrize("option", ["sni req.hdr(x-site)", "ciphers none-such"])
def test_unusable_tls_option_is_lost(option) -> None:
    assert len(run(LISTEN % ("mode http", f"ssl verify none {option}"))[1]) == 1


def test_server_name_of_a_client_is_passed_on_behind_tls() -> None:
    config, _ = run(LISTEN % ("mode http\nbind :443 ssl crt /a.pem", "ssl verify none sni ssl_fc_sni"))
    assert ["serverNameFromHost" in it["http"]["backendTls"] for it in config["loadBalancers"]] == [False, True]


@pytest.mark.parametrize(("options", "count"), [("", 0), ("check", 1), ("check check-sni a.test", 0)])
def test_verified_check_without_a_name_is_lost(options, count) -> None:
    _, lost = run(LISTEN % ("mode http\noption httpchk", f"ssl ca-file /ca.pem sni req.hdr(host) {options}"))
    assert len(lost) == count


@pytest.mark.parametrize(("second", "shared"), [("b.test", None), ("a.test", "a.test")])
def test_each_server_keeps_its_server_name(second, shared) -> None:
    start = "listen shop\nbind :80\nmode http\ndefault-server ssl ca-file /ca.pem\n"
    config, lost = run(f"{start}server a a.test:443 sni str(a.test)\nserver b b.test:443 sni str({second})\n")
    assert (config["loadBalancers"][0]["http"]["backendTls"].get("serverName"), lost) == (shared, [])


@pytest.mark.parametrize(
    ("mode", "reuses"),
    [("never", False), ("safe", None), ("aggressive", None), ("always", True), ("always\noption httpclose", False)],
)
def test_reuse_of_connections_is_converted(mode, reuses) -> None:
    config, lost = run(LISTEN % (f"mode http\nhttp-reuse {mode}", ""))
    assert (config["loadBalancers"][0]["http"].get("reuseConnections"), lost) == (reuses, [])


def test_tcp_port_without_servers_gets_no_alpn() -> None:
    config, _ = run(LISTEN % ("bind :443 ssl crt /a.pem alpn h2", "ssl verify none"))
    assert "alpn" not in config["loadBalancers"][1]["http"]["tls"]


def test_alpn_of_a_tcp_port_is_kept() -> None:
    config, lost = run(LISTEN % ("bind :443 ssl crt /a.pem alpn h2,http/1.1", ""))
    assert (config["loadBalancers"][1]["tcp"]["tls"]["alpn"], lost) == (["h2", "http/1.1"], [])


@pytest.mark.parametrize("option", ["secure", "attr SameSite=None", "maxidle 1h", "maxlife 8h", "postonly", "preserve"])
def test_dropped_option_of_a_cookie_is_lost(option) -> None:
    config, lost = run(LISTEN % (f"mode http\ncookie S insert {option}", "cookie a"))
    assert (config["loadBalancers"][0]["http"]["cookieAffinity"], lost) == ("S", [f"cookie S insert {option}"])


def test_key_of_cookies_is_neither_lost_nor_shown() -> None:
    text = LISTEN % ("mode http\ncookie S insert dynamic\ndynamic-cookie-key hunter2", "")
    assert run(text)[1] == []
    assert "hunter2" not in write_draft(convert([File(name="f", text=text)]))


@pytest.mark.parametrize("lines", ["crt-store web\nload crt a.pem", "global\nthread-groups 2", "acme le\ncontact a@b"])
def test_lines_of_newer_versions_are_no_mistakes(lines) -> None:
    remarks = convert([File(name="f", text=LISTEN % ("", "") + lines)]).remarks
    assert {it.reason for it in remarks} == {MISSING_FEATURE}


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("haproxy"), reason="haproxy is not installed")
def test_import_knows_the_keywords_that_haproxy_lists() -> None:
    command = ["haproxy", "-dKcfg", "-q", "-c", "-f", "/dev/null"]
    listed = subprocess.run(command, capture_output=True, text=True, check=False).stdout.partition("\nuserlist")[0]
    words = set(re.findall(r"\t(?:.*<addr> (?:ssl )?|option )?([\w-]+)", listed))
    assert len(words) > 100
    assert words - KEYWORDS == set()


def test_script_below_its_instance_is_left_out_with_a_remark() -> None:
    text = INSTANCE % "track_script {\nchk\n}" + "vrrp_script chk {\nscript /bin/false\n}\n"
    draft = convert([File(name="k", text=text)])
    left_out = [it.text for it in draft.remarks if it.kind is RemarkKind.LEFT_OUT and "below" in it.reason]
    assert left_out == ["chk", "vrrp_script chk", "script /bin/false"]
    assert not {"healthCheck", "whenUnfit"} & run(text)[0]["groups"]["web"].keys()


@pytest.mark.parametrize(
    ("defaults", "frontend", "backend", "is_sent"),
    [
        ("", "", "option forwarded", True),
        ("option forwarded proto host for", "", "", True),
        ("", "http-request del-header Forwarded", "option forwarded", True),
        ("option forwarded by", "", "no option forwarded", False),
        ("", "option forwarded", "", False),
    ],
)
def test_option_forwarded_sends_the_header_for_every_client(defaults, frontend, backend, is_sent) -> None:
    text = f"defaults\nmode http\n{defaults}\nfrontend f\nbind :80\n{frontend}\ndefault_backend b\n"
    config, lost = run(text + f"backend b\n{backend}\nserver s 192.0.2.81:80\n")
    http = config["loadBalancers"][0]["http"]
    assert (lost, "requestHeaders" in http, "trustedProxies" in http) == ([], False, not is_sent)


@pytest.mark.parametrize(
    "more", [" by", " for for_port", " host-expr str(a)", "\nhttp-request set-header Forwarded a=b"]
)
def test_option_forwarded_with_more_is_lost(more) -> None:
    lines = f"option forwarded{more}"
    assert run(LISTEN % (f"mode http\n{lines}", ""))[1] == lines.splitlines()[:1]


@pytest.mark.parametrize(
    "rule", ["http-request", "http-response", "http-after-response", "tcp-request content", "tcp-response content"]
)
def test_log_level_changes_nothing(rule) -> None:
    lines = f"mode http\nacl probe nbsrv(shop) gt 0\n{rule} set-log-level silent if probe"
    assert run(LISTEN % (lines, "")) == run(LISTEN % ("mode http", ""))
