"""A warning of Envoy fails its test. It only warns of a field that it ignores, or that a later release removes."""

import pytest

from kubevip_proxy_envoy import _engine

EXPECTED = (
    "caught ENVOY_SIGTERM",
    "no configured limit to the number of allowed active downstream connections",  # kubevip's relay has the limit
    "allow_custom_methods' is marked as work-in-progress",  # without it, Envoy refuses methods that it does not know
)


@pytest.fixture
def usual_log_of_envoy():
    """Leaves Envoy's log as it is in production, for a test that reads it or provokes a warning."""


@pytest.fixture(autouse=True)
def refuse_warnings_of_envoy(request, tmp_path_factory, monkeypatch):
    log = tmp_path_factory.mktemp("envoy") / "log"
    log.touch()
    if "usual_log_of_envoy" not in request.fixturenames:
        arguments = ["warning" if it == "error" else it for it in _engine._ARGUMENTS]
        monkeypatch.setattr(_engine, "_ARGUMENTS", (*arguments, "--log-path", str(log)))
    yield
    warnings = [line for line in log.read_text().splitlines() if "[warning]" in line]
    if unexpected := [line for line in warnings if not any(it in line for it in EXPECTED)]:
        pytest.fail("\n".join(unexpected))
