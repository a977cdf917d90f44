"""One daemon with load balancers on loopback."""

import json
import subprocess
import sys
from contextlib import contextmanager, suppress

from tests.support.waiting import wait_until

from kubevip.control import Client
from kubevip.errors import KubevipError


def request(folder, verb, **arguments):
    with suppress(KubevipError):
        return Client(folder / "state", timeout_seconds=60).request(verb, arguments)
    return {}


@contextmanager
def running(folder, *balancers):
    named = [{"name": f"lb{it['port']}", "bindTo": "all", **it} for it in balancers]
    (folder / "file").write_text(json.dumps({"apiVersion": "kubevip/v1", "loadBalancers": named}))
    command = [sys.executable, "-m", "kubevip_keeper", "run", "--config", folder / "file", "--node", "n1"]
    command += ["--state-dir", folder / "state", "--plugins", "tcp,http"]
    with (
        (folder / "out").open("w") as out,
        (folder / "log").open("w") as log,
        subprocess.Popen(command, stdout=out, stderr=log) as process,
    ):
        try:
            wait_until(lambda: len(request(folder, "status").get("listeners", ())) == len(balancers))
            yield
        finally:
            process.terminate()


def upgrade(folder):
    """Let the daemon become the same version anew."""
    request(folder, "upgrade", software="another", program=sys.executable)  # the exec ends the connection
    wait_until(lambda: "has taken over" in (folder / "log").read_text(), explain=(folder / "log").read_text)
