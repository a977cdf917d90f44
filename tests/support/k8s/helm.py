"""The real helm, which `make apiserver` builds, and the files of tools/manifests.py."""

import os
import shutil
import subprocess
import sys

import pytest
from tests.support.checkout import ROOT

from kubevip import __version__
from kubevip_k8s.testing.real import find_program

HELM = shutil.which("helm") or find_program("helm")

needs_helm = pytest.mark.skipif(HELM is None, reason="no helm: `make apiserver` builds it")


def write_chart(folder):
    """Write the chart and the plain manifests; return the chart."""
    subprocess.run([sys.executable, ROOT / "tools" / "manifests.py", folder], check=True, capture_output=True)
    return folder / f"kubevip-{__version__}.tgz"


def helm_command(home, *arguments):
    """Return a command of helm that keeps its files in `home`, and knows no cluster unless the arguments name one."""
    return ["env", "-i", f"HOME={home}", f"PATH={os.environ['PATH']}", str(HELM), *map(str, arguments)]
