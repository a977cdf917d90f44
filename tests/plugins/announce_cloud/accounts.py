"""Opens a simulated account for each cloud announcer."""

from contextlib import contextmanager

from tests.support.networks.isolated import MAC, OWN, TOKEN, served
from tests.support.servers.aws import REGION, Moto
from tests.support.servers.hetzner import FakeHetzner


@contextmanager
def account(*secondary):
    """Yield an account with this machine's interface and that of another node, and the keys of the announcer."""
    moto = Moto()
    with served(moto.answer) as url:
        moto.connect(url)
        moto.add_interface(OWN, "02:00:00:00:00:99", subnet=moto.add_vpc()[1])  # the same address in another VPC
        moto.own = moto.add_interface(OWN, MAC, *secondary)
        moto.other = moto.add_interface("10.77.0.12", "02:00:00:00:00:12")
        yield moto, {"region": REGION, "endpoint": url, "poll": "1s", "standbyPoll": "1s"}


@contextmanager
def project(folder, **own):
    """Yield a project in which this machine is server 1, and the keys of the announcer."""
    fake = FakeHetzner()
    fake.add_server(2, public="198.51.100.2")
    fake.add_server(1, **own or {"public": OWN})
    (folder / "token").write_text(f"{TOKEN}\n")
    with served(fake.answer) as url:
        yield fake, {"endpoint": f"{url}/v1", "tokenFile": str(folder / "token"), "poll": "1s", "standbyPoll": "1s"}


def commands(folder):
    """Return the keys for a hoster that keeps the holder of each address in a file."""
    file = f"{folder}/$KUBEVIP_ADDRESS"
    return {
        "isHere": ["sh", "-c", f'grep -qsx "$KUBEVIP_NODE" {file} || exit 10'],
        "moveHere": ["sh", "-c", f'echo "$KUBEVIP_NODE" > {file}'],
        "poll": "1s",
    }
