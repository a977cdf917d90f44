"""The script that a package runs after its installation, with stubs for the programs that it calls."""

import subprocess

import pytest
from tests.support.checkout import ROOT

pytestmark = pytest.mark.process


@pytest.mark.parametrize("can_start", [False, True])
def test_failed_upgrade_offers_a_restart_only_if_it_works(can_start):
    functions = (ROOT / "tools/package/files/functions.sh").read_text()
    script = functions.replace("/usr/bin/kubevip", "true" if can_start else "false")
    script += "is_allowed() { true; }; upgrade_by false"
    said = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=True).stderr
    assert ("systemctl restart kubevip" in said, "do NOT restart kubevip" in said) == (can_start, not can_start)
    assert ("crashed" in said) == can_start  # `check` cannot foresee a crash during the handover
