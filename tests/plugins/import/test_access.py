"""After a lost line that kept clients out, kubevip refuses the result of the import until its marker is removed."""

import pytest
import yaml

from kubevip_daemon._cli.main import main
from kubevip_import._command import convert
from kubevip_import._draft import RemarkKind
from kubevip_import._files import File
from kubevip_import._writing import write_draft

SITE = """defaults
mode http
listen shop
bind :80
{lines}
server s1 192.0.2.81:8080
backend nobody
backend staff
http-request deny unless {{ src 10.0.0.0/8 }}
server s1 192.0.2.81:8080
backend static
server s2 192.0.2.82:8080
"""
PLAIN = "listen shop\nmode http\nbind :80\n{lines}\nserver s1 192.0.2.81:8080\n"


def find_marked(text):
    """Return the lines of `text` that the marker lists. Some line has to be lost."""
    draft = convert([File(name="h", text=text)])
    assert any(it.kind is RemarkKind.LOST for it in draft.remarks)
    marker = yaml.safe_load(write_draft(draft)).get("lostAccessRules", [])
    return [text.splitlines()[int(it.split(":")[1]) - 1] for it in marker]


@pytest.mark.parametrize(
    "lines",
    [
        "http-request auth realm staff unless { http_auth(staff) }",
        "http-request deny unless { ssl_c_used }",
        "http-request deny if { src -f /nonexistent/blocked.lst }",
        "http-request track-sc0 src\nhttp-request deny if { sc_http_req_rate(0) gt 9 }",
        "http-request tarpit if { path_beg /admin }",
        "http-request silent-drop",
        "http-request reject",
        "http-request return status 403 file /etc/refused.html",
        "http-request redirect location /login unless { req.cook(session) -m found }",
        "http-request lua.check",
        "http-request use-service lua.login",
        "http-request del-header X-User unless { src 10.0.0.0/8 }",
        "http-request set-header X-User %[ssl_c_s_dn]",
        "http-request deny if { src 10.0.0.0/8 }\nhttp-request set-src hdr(x-forwarded-for)",
        "http-request deny if { path /admin }\nhttp-request set-uri %[url,lower]",
        "http-response deny if { res.hdr(x-private) -m found }",
        "tcp-request connection reject if { src_conn_rate gt 9 }",
        "tcp-request connection expect-proxy layer4",
        "tcp-request session reject if { src 10.0.0.0/8 }",
        "tcp-response content close",
        "redirect prefix https://a.example drop-query",
        "block if { url_param(debug) 1 }",
        "reqideny ^GET./admin",
        "filter spoe config /etc/waf.conf",
        "disabled",
        "use_backend nobody if { url_param(debug) 1 }",
        "use_backend staff if { path_dir admin }",
        "use_backend %[req.hdr(host)]",
        "acl known ssl_c_used\nuse_backend static if !known",
        'http-request deny if !known\nacl known hdr(x-key) "$KEY"',
    ],
)
def test_marker_lists_a_lost_restriction(lines):
    assert find_marked(SITE.format(lines=lines)) == lines.splitlines()[-1:]


@pytest.mark.parametrize(
    "lines",
    [
        "compression algo gzip",
        "compression algo gzip\nhttp-request deny if { src 10.0.0.0/8 }",
        "http-request set-header X-Start %Ts",
        "http-request set-var(txn.host) hdr(host)",
        "http-request set-src hdr(x-forwarded-for)",
        "http-request allow if { ssl_c_used }",
        "http-response del-header Server if { status 200 }",
        "tcp-request connection accept if { src_conn_rate lt 9 }\ntcp-request connection reject if { src 10.0.0.0/8 }",
        "stats enable\nstats http-request deny",
        "bind :443 ssl crt /a.pem crl-file /a.crl",
        "use_backend static if { path_dir images }\nbackend static\nserver s2 192.0.2.82:80",
    ],
)
def test_other_lost_lines_get_no_marker(lines):
    assert find_marked(PLAIN.format(lines=lines)) == []


def test_marker_lists_a_restricted_port_that_another_one_serves():
    second = "listen admin\nbind 192.0.2.1:80\n%s\nserver s1 192.0.2.81:8080\n"
    first = PLAIN.format(lines="")
    assert find_marked(first + second % "tcp-request connection reject if { src 10.0.0.0/8 }") == ["bind 192.0.2.1:80"]
    assert find_marked(first + second % "") == []


def test_marker_lists_a_port_that_stops_rejecting_hellos():
    rules = "tcp-request inspect-delay 5s\ntcp-request content reject unless { req.ssl_sni db.example }"
    assert find_marked(f"listen db\nbind :443\n{rules}\nstick on dst\nserver a 192.0.2.81:443 check\n") == ["bind :443"]


def test_check_refuses_the_result_until_the_marker_is_removed(tmp_path, capsys):
    (tmp_path / "h").write_text(PLAIN.format(lines="http-request auth unless { http_auth(staff) }"))
    assert main(["import", str(tmp_path / "h")]) == 1
    result = tmp_path / "config.yaml"
    result.write_text(capsys.readouterr().out)
    assert main(["check", str(result)]) == 78
    assert "kubevip import" in capsys.readouterr().out
    config = yaml.safe_load(result.read_text())
    del config["lostAccessRules"]
    result.write_text(yaml.safe_dump(config))
    assert main(["check", str(result)]) == 0
