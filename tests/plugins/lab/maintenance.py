"""Plays the lab's maintenance scenarios."""

from __future__ import annotations

import json
import os
import subprocess
import sys


def play(directory, actions, *options):
    """Play each action, and return the names of the rounds. All rounds have to pass."""
    arguments = [sys.executable, "-P", "-m", "kubevip", "lab", "chaos", "--nodes", "3", "--json", *options]
    arguments += ["--interval", "20ms", "--timeout", "90s", "--picture", str(directory / "chaos.svg")]
    arguments += [f"--action={action}" for action in actions]
    environment = {**os.environ, "TMPDIR": str(directory)}
    done = subprocess.run(arguments, capture_output=True, text=True, check=False, env=environment, timeout=580)

    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert (report["trouble"], report["two_holders"]) == ("", [])
    return [f"{each['action']} {' '.join(each['nodes'])}" for each in report["rounds"]]
