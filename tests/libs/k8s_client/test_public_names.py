"""`import kubevip_k8s` loads each public name when it is first used."""

import subprocess
import sys

import pytest

import kubevip_k8s


def test_package_finds_each_public_name():
    assert all(getattr(kubevip_k8s, name) is not None for name in kubevip_k8s.__all__)


def test_package_refuses_a_name_that_it_lacks():
    with pytest.raises(AttributeError, match="module 'kubevip_k8s' has no attribute 'open_pai'"):
        kubevip_k8s.open_pai  # noqa: B018


@pytest.mark.process
def test_options_load_nothing_of_the_client():
    script = "import sys, kubevip_k8s.options; print(*(name for name in sys.modules if name.startswith('kubevip_k8s')))"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.split() == ["kubevip_k8s", "kubevip_k8s.options"]
