"""The key `listen`, as users write it, and its description in `kubevip plan`."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from kubevip import Machine, Outlook, Socket
from kubevip.testing import check_provider
from kubevip_daemon._cli.main import main
from kubevip_metrics._config import MetricsConfig
from kubevip_metrics.plugin import METRICS

OUTLOOK = Outlook(node_name="n1", instance="default", machine=Machine())


def test_provider_keeps_the_rules() -> None:
    check_provider(METRICS)


@pytest.mark.parametrize(
    "listen", ["2112", ":2112", "localhost:2112", "127.0.0.1", "127.0.0.1:0", "::1:2112", "[::1]:x"]
)
def test_config_refuses_what_is_no_address_and_port(listen: str) -> None:
    with pytest.raises(ValueError, match=r'such as "127\.0\.0\.1:2112"'):
        MetricsConfig(listen=listen)


def test_plan_says_where_metrics_are(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "config.yaml"
    file.write_text('apiVersion: kubevip/v1\nobservers: {metrics: {listen: "0.0.0.0:2112"}}\n')
    assert main(["plan", str(file)]) == 0
    assert capsys.readouterr().out.splitlines()[1:] == [
        "observers   metrics  serves metrics at http://0.0.0.0:2112/metrics",
        "firewall    in 2112/tcp from Prometheus",
    ]


def test_doctor_finds_the_port_of_metrics_taken(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "config.yaml"
    with socket.create_server(("127.0.0.1", 0)) as other:
        listen = f"127.0.0.1:{other.getsockname()[1]}"
        file.write_text(f'apiVersion: kubevip/v1\nobservers: {{metrics: {{listen: "{listen}"}}}}\n')
        assert main(["doctor", str(file), "--state-dir", str(tmp_path)]) == 1
    assert "!!  observer metrics: cannot listen" in capsys.readouterr().out


def test_plan_names_the_port_that_others_need() -> None:
    assert METRICS.describe is not None
    assert METRICS.sockets is not None
    assert METRICS.describe(MetricsConfig(), OUTLOOK).firewall == ()
    public = MetricsConfig(listen="[::]:2113")
    assert METRICS.describe(public, OUTLOOK).firewall == ("in 2113/tcp from Prometheus",)
    assert list(METRICS.sockets(public)) == [Socket(port=2113, address=None)]
