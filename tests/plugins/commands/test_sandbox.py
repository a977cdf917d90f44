"""`kubevip check` warns of the files that the systemd unit keeps from the daemon, whichever key names them."""

from pathlib import Path

import pytest
from tests.support.users import outside_user_namespace

from kubevip import Place, Severity
from kubevip.cli import ConfiguredFile, Options, survey
from kubevip_commands._sandbox import add_sandbox_warnings, find_unusable_files
from kubevip_netfilter.unit import SAMPLE, Unit

CONFIG = """\
apiVersion: kubevip/v1
elections:
  etcd: {endpoints: ["https://192.0.2.1:2379"], username: u, passwordFile: /home/admin/password}
groups:
  web: {election: etcd, healthCheck: {type: process, pidFile: /run/user/1000/web.pid}}
virtualIPs: [{name: web, address: 192.0.2.75, group: web}]
loadBalancers:
- name: web
  type: http
  port: 443
  bindTo: all
  backends: [{address: 192.0.2.8, port: 8080}]
  http:
    tls: {certificates: [{certFile: /root/site.crt, keyFile: /root/site.key}]}
    accessLog: {file: LOG}
"""


def check(tmp_path, log):
    file = tmp_path / "config.yaml"
    file.write_text(CONFIG.replace("LOG", log))
    options = Options(config=file, instance="sandbox", state_dir=tmp_path / "state")
    return add_sandbox_warnings(survey(options, is_about_file=True)).problems


@outside_user_namespace
def test_check_warns_at_the_key_of_each_unusable_file(tmp_path):
    warnings = [it for it in check(tmp_path, "/var/log/access.log") if "systemd unit" in it.message]
    assert {it.severity for it in warnings} == {Severity.WARNING}
    found = {(it.place.line, it.place.path[-1]): it.message.rpartition(" add ")[2].split()[0] for it in warnings}
    assert found == {
        (3, "passwordFile"): "ProtectHome=read-only",
        (5, "pidFile"): "ProtectHome=read-only",
        (14, "certFile"): "ProtectHome=read-only",
        (14, "keyFile"): "ProtectHome=read-only",
        (15, "file"): "ReadWritePaths=/var/log",
    }


@pytest.mark.parametrize("log", ["/var/log/kubevip/access.log", "/dev/stdout", "/dev/stderr", "/dev/null"])
def test_check_accepts_a_log_that_the_unit_can_write(tmp_path, log):
    assert [it for it in check(tmp_path, log) if "accessLog" in it.place.path] == []


@pytest.mark.parametrize(
    ("lines", "is_usable"),
    [
        ([], False),
        (["ProtectHome=read-only"], True),
        (["ProtectHome=tmpfs"], False),
        (["ProtectHome=tmpfs", "BindReadOnlyPaths=-/home/nobody-has-this/certs"], True),
        (["BindReadOnlyPaths=/home/nobody-has-this/certs"], False),
    ],
)
def test_lines_of_the_unit_decide_about_a_home_directory(lines, is_usable):
    file = ConfiguredFile(path=Path("/home/nobody-has-this/certs/site.crt"), place=Place(file=""))
    problems = list(find_unusable_files([file, file], Unit([*SAMPLE, *lines])))
    assert len(problems) == (0 if is_usable else 1)
