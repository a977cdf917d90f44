"""No output repeats a secret, in whatever form it is written."""

import logging
from typing import get_args

import pytest
from tests.support.check_command import check, list_keys

from kubevip import Secret, Snapshot
from kubevip._contract.snapshot import ServiceStatus
from kubevip._runtime.supervise import describe_error
from kubevip.status import redact
from kubevip_daemon._process.log import JsonFormatter, TextFormatter
from kubevip_daemon._process.status import status_of

MARKER = "73918264"

HEAD = "apiVersion: kubevip/v1\nelections: {single: {}}\nvirtualIPs: [{name: web, address: 192.0.2.9}]\n"
BALANCER = "loadBalancers: [{name: a, type: http, port: 80, bindTo: all, backends: [{address: b1, port: 80}], %s}]"

#: For each secret key: a file with the place for "KEY: VALUE", and the KEY.
PLACES = {
    "announce_bgp.PeerConfig.password": (
        HEAD + "announcers: {bgp: {asn: 65001, peers: [{address: 192.0.2.1, asn: 65000, %s}]}}",
        "password",
    ),
    "election_vrrp.VrrpConfig.password": (HEAD.replace("single: {}", "vrrp: {id: 1, version: 2, %s}"), "password"),
    "webhook.WebhookConfig.url": (HEAD + "observers: {webhook: {%s}}", "url"),
    "exec.CheckConfig.environment": (
        HEAD + "groups: {web: {healthCheck: {type: exec, command: [sh], environment: {%s}}}}",
        "TOKEN",
    ),
    "exec.HookConfig.environment": (HEAD + "observers: {exec: {command: [sh], %s}}", "environment"),
    "exec.AnnouncerConfig.environment": (HEAD + "announcers: {exec: {before: [sh], environment: {%s}}}", "TOKEN"),
    "announce_cloud.HosterConfig.environment": (
        HEAD + "announcers: {hoster: {isHere: [sh], moveHere: [sh], environment: {%s}}}",
        "TOKEN",
    ),
    "acme.DnsCommand.environment": (
        HEAD
        + "agents: {acme: {group: web, acceptTerms: true, names: [a.org], dns: {command: [sh], environment: {%s}}}}",
        "TOKEN",
    ),
    "kubevip.BackendCheck.send": (HEAD + BALANCER % "healthCheck: {type: tcp, %s}", "send"),
    "kubevip.BackendCheck.sendHex": (HEAD + BALANCER % "healthCheck: {type: tcp, %s}", "sendHex"),
    "kubevip.CheckStep.send": (HEAD + BALANCER % "healthCheck: {type: tcp, expect: a, then: [{%s}]}", "send"),
    "kubevip.CheckStep.sendHex": (HEAD + BALANCER % "healthCheck: {type: tcp, expect: a, then: [{%s}]}", "sendHex"),
    "proxy_http.Headers.set": (HEAD + BALANCER % "http: {responseHeaders: {set: {%s}}}", "Set-Cookie"),
    "proxy_http.RequestHeaders.set": (HEAD + BALANCER % "http: {requestHeaders: {set: {%s}}}", "Authorization"),
    "proxy_http.RequestHeaders.add": (HEAD + BALANCER % "http: {requestHeaders: {%s}}", "add"),
    "proxy_http.Headers.add": (HEAD + BALANCER % "http: {responseHeaders: {%s}}", "add"),
}

FORMS = [
    *(
        f"KEY: {value}"
        for value in ('"M"', "M", "M.5", "[M]", "{M: x}", "{aM}", "*aM", "!aM", "!!int aM", "a,M", "a,bM")
    ),
    *(f'KEY: "{value}"' for value in ("${aM}", "{{ aM }}", "M" * 600, "aM\\0\\n", "https://h/M", "ftp://h/M", "A=M")),
    *("KEY:aM", "KEY aM", "KEY=aM", "xKEY: aM", "xKEY:aM", "KEY: aM, KEY: aM", 'KEY: "aM', "KEY: [A=M]", "KEY: {A=M}"),
]


def has_secret(form):
    return form == Secret or any(map(has_secret, get_args(form)))


def test_every_secret_key_is_tested_and_has_no_repr():
    keys = list_keys()
    secret = {name for name, field in keys.items() if has_secret(field.type)}
    assert secret == PLACES.keys()
    assert {name for name in keys if name.endswith((".password", ".token", ".environment"))} <= secret
    assert [name for name in secret if keys[name].repr] == []


@pytest.mark.computing
@pytest.mark.parametrize("name", PLACES)
def test_no_form_of_a_secret_reaches_the_output(name, tmp_path, caplog):
    """The daemon's log, status and page repeat the problems of `check`; `plan` adds each provider's description."""
    text, key = PLACES[name]
    leaks = {}
    for form in FORMS:
        _, output = check(text % form.replace("M", MARKER).replace("KEY", key), tmp_path, with_plan=True)
        assert output
        if MARKER in output + caplog.text:
            leaks[form] = output
    assert leaks == {}


@pytest.mark.parametrize("url", ["http://me:M@h:1", "http://M@h", "http://me:a/M@h", "me:M@h:1", "ftp://me:M@b@h"])
@pytest.mark.parametrize(
    "text",
    [
        HEAD.replace("single: {}", 'etcd: {endpoints: "%s"}'),
        HEAD.replace("single: {}", 'k8s: {server: "%s"}'),
        HEAD + 'loadBalancers: [{name: a, type: http, port: 80, bindTo: all, backends: [{url: "%s"}]}]',
        HEAD + 'observers: {webhook: "%s"}',
    ],
    ids=["etcd", "k8s", "backend", "section"],
)
def test_check_hides_the_password_of_a_url(text, url, tmp_path):
    status, output = check(text % url.replace("M", MARKER), tmp_path)
    assert status == 78
    assert MARKER not in output


def test_error_of_a_library_is_redacted_everywhere():
    error = OSError(f"503, message='Service Unavailable', url='http://office:{MARKER}@127.0.0.1:3128'")
    record = logging.LogRecord("aiohttp", logging.ERROR, "", 0, "%s", (error,), (OSError, error, None))
    election = ServiceStatus(kind="election", name="k8s", provider="k8s", state="open")
    status = status_of(Snapshot(services=(election,)), {("election", "k8s"): {"waiting": str(error)}})
    for text in (describe_error(error), TextFormatter().format(record), JsonFormatter().format(record), str(status)):
        assert "http://***@127.0.0.1:3128" in text
        assert MARKER not in text


@pytest.mark.parametrize("text", ["https://me@corp.example:M@h", "url='me@corp.example:M@h:1'"])
def test_password_is_redacted_after_a_user_name_with_an_at_sign(text):
    assert MARKER not in redact(text.replace("M", MARKER))
