"""Every test that sends a request runs here: in namespaces without a way out, and with dummy credentials."""

import functools
import inspect
import logging
import os
import shutil
import subprocess
import threading  # noqa: TID251 -- the servers of the clouds block
from contextlib import contextmanager

import anyio
import pytest

from kubevip_lab._network import sandbox

TOKEN = "dummyHetznerToken"
AWS_SECRET = "dummyAwsSecret"
AWS_SESSION = "dummyAwsSession"
ENVIRONMENT = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "AWS_ACCESS_KEY_ID": "dummy",
    "AWS_SECRET_ACCESS_KEY": AWS_SECRET,
    "AWS_SESSION_TOKEN": AWS_SESSION,
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    "BOTO_CONFIG": os.devnull,
    "MOTO_EC2_LOAD_DEFAULT_AMIS": "false",
}
#: The machine of the tests that need no other.
OWN = "10.77.0.11"
MAC = "02:00:0a:4d:00:0b"


def run(line, text=None):
    return subprocess.run(line.split(), input=text, check=True, capture_output=True, text=True).stdout


def isolated(test):
    """Run a test in a sandbox. An asynchronous test gets a machine whose default route leads nowhere."""

    def inside(arguments):
        for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
            del os.environ[name]
        os.environ.update(ENVIRONMENT)
        run("ip link set lo up")
        if not inspect.iscoroutinefunction(test):
            return test(**arguments)
        run(f"ip link add e0 address {MAC} up type veth peer name e1")
        run("ip link set e1 up")
        run(f"ip address add {OWN}/16 dev e0")
        run("ip route add default via 10.77.0.1")
        return anyio.run(functools.partial(test, **arguments))

    @functools.wraps(test)
    def outside(**arguments):
        if not shutil.which("ip"):
            pytest.skip("needs ip (Debian: iproute2)")
        sandbox.call(lambda: inside(arguments))

    return pytest.mark.netns(outside)


@contextmanager
def served(answer, host="127.0.0.1"):
    """Serve `answer(request) -> response` in threads, and yield the URL."""
    from werkzeug import Request
    from werkzeug.serving import make_server

    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = make_server(host, 0, Request.application(answer), threaded=True)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    try:
        yield f"http://{host}:{server.server_port}"
    finally:
        server.shutdown()
        server.server_close()
