"""`kubevip apply` refuses an error of a proxy, even if the running configuration has it too."""

import pytest

from kubevip_daemon._config.loading import base_of, load, load_plugins
from kubevip_daemon._config.options import Options
from kubevip_daemon._config.survey import ChangeValidator
from kubevip_daemon._config.validation import errors_of
from kubevip_daemon._process.keeper import NoKeeper
from kubevip_daemon._process.process import Process

FORGEABLE = """apiVersion: kubevip/v1
loadBalancers:
- name: site
  type: http
  port: 80
  bindTo: all
  backends: ["192.0.2.81:8080"]
  http: {trustedProxies: [0.0.0.0/0], sourceRanges: [10.0.0.0/8]}
"""


@pytest.mark.anyio
async def test_apply_refuses_an_error_that_a_reload_excuses(tmp_path):
    file = tmp_path / "config.yaml"
    file.write_text(FORGEABLE)
    options = Options(config=file, state_dir=tmp_path)
    validator = ChangeValidator(options=options, registry=load_plugins(options), node="n1")
    running = load(options, validator.registry).file
    process = Process(validator, NoKeeper())
    assert not errors_of(validator((base_of(file),), running, running))
    assert len((await process.validate(str(file), running))["errors"]) == 1
    file.write_text(FORGEABLE.replace("0.0.0.0/0", "192.0.2.0/24"))
    assert not (await process.validate(str(file), running))["errors"]
