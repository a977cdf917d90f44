"""dnsmasq as the DHCP server of a lab."""

import os
import shutil
from contextlib import contextmanager

DNSMASQ = shutil.which("dnsmasq", path=f"{os.environ.get('PATH', '')}:/usr/sbin")


@contextmanager
def serving(host, folder, address):
    """Run a server that has one address to give, and asks for a renewal every 2 s; yield its file of leases."""
    options = ["--no-daemon", "--conf-file=/dev/null", "--port=0", "--no-ping", "--dhcp-authoritative"]
    options += [
        f"--dhcp-range={address},{address},1h",
        "--dhcp-option=option:T1,3",
        f"--dhcp-leasefile={folder}/leases",
    ]
    with (folder / "dnsmasq.log").open("ab") as log:
        process = host.start([DNSMASQ, *options], output=log)
    try:
        yield folder / "leases"
    finally:
        process.kill()
        process.wait()
