"""Real database servers, and the manual's checks for them."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from contextlib import ExitStack, contextmanager
from glob import glob
from tempfile import TemporaryDirectory

import pytest
import yaml
from tests.support.checkout import ROOT

from kubevip import BackendCheck, Section, structure
from kubevip_dataplane.options import wire_check
from kubevip_dataplane.worker import Loop, Probe, ProbeSettings, Target


def check_from_guide(heading, port, guide="databases"):
    """Return the result of the check that the guide has under `heading`: "" if it passes."""
    block = re.search(
        rf"(?s)### {heading}\n.*?```yaml\n(.*?)```", (ROOT / f"docs/how-to/serve/{guide}.md").read_text()
    )[1]
    return run_check(yaml.safe_load(block)["healthCheck"], port)


def run_check(keys, port):
    check = structure(Section(provider="test", data=keys), BackendCheck)
    loop, results = Loop(), []
    Probe(loop, ProbeSettings(wire_check(check)), Target("db", "127.0.0.1", port), results.append).begin()
    while not results:
        loop.turn(0.1)
    return results[0]


def find_server(name):
    """Return a program's path, also in the directories where Debian keeps servers; skip the test without it."""
    folders = [os.environ.get("PATH", ""), "/usr/sbin", *sorted(glob("/usr/lib/postgresql/*/bin"), reverse=True)]
    return shutil.which(name, path=os.pathsep.join(folders)) or pytest.skip(f"{name} is not installed")


@contextmanager
def database(*commands):
    """Run the commands in a new directory, and leave the last one running; PostgreSQL and MySQL refuse to be root."""
    commands = [[find_server(command[0]), *command[1:]] for command in commands]
    with TemporaryDirectory() as folder, ExitStack() as stack:
        os.chmod(folder, 0o777)
        how = {"cwd": folder, "user": "nobody" if os.geteuid() == 0 else None}
        *before, last = [[word.replace("FOLDER", folder) for word in command] for command in commands]
        for command in before:
            subprocess.run(command, check=True, **how)
        stack.callback(stack.enter_context(subprocess.Popen(last, **how)).terminate)
        yield
