"""Runs a command of kubevip on a configuration with the proxy `nft`."""

import json
import subprocess
import sys
from pathlib import Path

NEAR = [{"address": "192.0.2.81", "port": 80}]


def kubevip(command, folder: Path, *balancers):
    vips = [{"name": "v4", "address": "192.0.2.75"}, {"name": "v6", "address": "2001:db8::75", "interface": "e0"}]
    config = {"apiVersion": "kubevip/v1", "elections": {"single": {}}, "virtualIPs": vips, "loadBalancers": balancers}
    (file := folder / "kubevip.yaml").write_text(json.dumps(config))
    script = 'ip link add e0 up type bridge && ip address add 192.0.2.70/24 dev e0 && exec "$@"'
    arguments = ["unshare", "-rn", "sh", "-c", script, "-", sys.executable, "-m", "kubevip", command, str(file)]
    done = subprocess.run(arguments, capture_output=True, text=True, check=False, timeout=100)
    return done.returncode, done.stdout + done.stderr
