"""keepalived and HAProxy judge how the import reads values: quotes, zeros, empty words and unusual file names."""

import socket
import ssl
import subprocess
from contextlib import ExitStack, contextmanager

import pytest
from tests.support.certificates import make_certificate
from tests.support.networks.pair import find_program
from tests.support.waiting import wait_until

from kubevip.testing import free_port
from kubevip_dataplane.pem import list_directory
from kubevip_import._command import convert
from kubevip_import._draft import RemarkKind
from kubevip_import._files import File, read_file
from kubevip_lab._network.sandbox import call

PASSWORDS = [
    *(b"plain", b"'secret'", b'"secret"', b"'a b'", b'"a b"', b"it's", b'ab"cd"', b'"ab"cd', b'""', b"0", b"0012"),
    *(b"a\\b", b'"a\\\\b"', b"a#b", b"a!b", b'"a#b"', b"'a#b'", b"a;", b"$abc", b"123456789"),
    "caf\xe9".encode(),
]
#: kubevip cannot send these, or the file's author did not mean them.
LOST_PASSWORDS = [b"a\\#b", b"a{b}", "1234567\xe9".encode(), b"caf\xe9", "\u201cab\u201d".encode()]


def write_instance(number, password):
    return (
        b"vrrp_instance i%d {\ninterface e0\nvirtual_router_id %d\npriority 255\n" % (number, number)
        + b"authentication {\nauth_type PASS\nauth_pass %b\n}\n" % password
        + b"virtual_ipaddress {\n192.0.2.%d\n}\n}\n" % number
    )


def is_whole(draft):
    return all(remark.kind is not RemarkKind.LOST for remark in draft.remarks)


@contextmanager
def running(*command):
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.terminate()


@pytest.mark.netns
def test_password_is_the_one_that_keepalived_sends(tmp_path):
    keepalived = find_program("keepalived")
    file = tmp_path / "keepalived.conf"
    file.write_bytes(b"".join(write_instance(number, it) for number, it in enumerate(PASSWORDS, 1)))

    def listen():
        for command in ("link add e0 up type veth peer name e1", "link set e1 up", "address add 192.0.2.200/24 dev e0"):
            subprocess.run(["ip", *command.split()], check=True)
        sent = {}
        with ExitStack() as stack:
            wire = stack.enter_context(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM))
            wire.bind(("e1", 0x0800))
            wire.settimeout(30)
            stack.enter_context(running(keepalived, "-nlP", "-f", file, "-p", tmp_path / "p", "-r", tmp_path / "r"))
            while len(sent) < len(PASSWORDS):
                packet = wire.recv(99)
                if packet[9] == 112:  # VRRP; the password follows its one address (RFC 2338 5.1)
                    sent[f"i{packet[21]}"] = packet[32:40].rstrip(b"\0").decode()
        return sent

    draft = convert([read_file(file)])
    assert is_whole(draft)
    assert {name: it.get("password", "") for name, it in draft.sections["elections"].items()} == call(listen)


@pytest.mark.parametrize("password", LOST_PASSWORDS)
def test_password_that_kubevip_cannot_send_is_lost(tmp_path, password):
    file = tmp_path / "keepalived.conf"
    file.write_bytes(write_instance(1, password))
    assert not is_whole(convert([read_file(file)]))


@pytest.mark.netns
@pytest.mark.parametrize("value", ["", "0", "00", "1", "050", '"50"', "'50'", "50s", "-1", "2678400", "2678401"])
def test_persistence_is_on_where_keepalived_accepts_it(tmp_path, value):
    keepalived = find_program("keepalived")
    text = f"virtual_server 192.0.2.1 80 {{\nlb_algo rr\nlb_kind NAT\nprotocol TCP\npersistence_timeout {value}\n"
    text += "real_server 192.0.2.2 80 {\n}\n}\n"
    file = tmp_path / "keepalived.conf"
    file.write_text(text)
    said = call(lambda: subprocess.run([keepalived, "-t", "-f", file], capture_output=True, text=True).stderr)
    (balancer,) = convert([File(name="k", text=text)]).sections["loadBalancers"].values()
    assert balancer["nft"].get("clientAffinity", False) == ("persistence_timeout invalid" not in said), said


@pytest.mark.netns
@pytest.mark.parametrize("order", ["CIG", "ICG", "IGC", "GCI", "CGI"])  # check, instance, sync group
@pytest.mark.parametrize("tracker", ["I", "G"])
@pytest.mark.parametrize(
    ("kind", "definition"),
    [
        ("track_script", "vrrp_script chk {\nscript /bin/false\n}\n"),
        ("track_process", "vrrp_track_process chk {\nprocess nginx\n}\n"),
    ],
    ids=["script", "process"],
)
def test_check_is_kept_where_keepalived_finds_it(tmp_path, order, tracker, kind, definition):
    keepalived = find_program("keepalived")
    tracked = {"I": "", "G": "", tracker: f"{kind} {{\nchk\n}}\n"}
    instance = (
        "vrrp_instance i{0} {{\ninterface e0\nvirtual_router_id {0}\nvirtual_ipaddress {{\n192.0.2.{0}\n}}\n{1}}}\n"
    )
    blocks = {
        "C": definition,
        "I": instance.format(1, tracked["I"]) + instance.format(2, ""),
        "G": f"vrrp_sync_group both {{\ngroup {{\ni1\ni2\n}}\n{tracked['G']}}}\n",
    }
    file = tmp_path / "keepalived.conf"
    file.write_text("".join(blocks[it] for it in order))

    def test_file():
        subprocess.run(["ip", "link", "add", "e0", "up", "type", "veth", "peer", "name", "e1"], check=True)
        return subprocess.run([keepalived, "-t", "-f", file], capture_output=True, text=True).stderr

    said = call(test_file)
    draft = convert([read_file(file)])
    assert is_whole(draft)
    assert bool(draft.sections["groups"]["both"].get("healthCheck")) == ("chk not found" not in said), said


@pytest.mark.process
@pytest.mark.parametrize("files", [["a.pem", "b.example", "c.crt"], ["a", "b.cer", "c.pem.new"]])
def test_directory_gives_the_certificates_that_haproxy_serves(tmp_path, files):
    haproxy = find_program("haproxy")
    directory = tmp_path / "certs"
    directory.mkdir()
    for file in files:
        make_certificate(f"{file[0]}.test").write(directory / file, directory / f"{file}.key")
    port = free_port()
    text = f"listen site\nbind 127.0.0.1:{port} ssl crt {directory}\nserver a 127.0.0.1:{free_port()}\n"
    (tmp_path / "haproxy.cfg").write_text(text)

    def ask(name):
        context = ssl._create_unverified_context()
        try:
            with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 10), server_hostname=name) as client:
                return client.getpeercert(binary_form=True)
        except ConnectionRefusedError:
            return None

    with running(haproxy, "-db", "-f", tmp_path / "haproxy.cfg"):
        wait_until(lambda: ask("other.test"))
        served = [ask(name) for name in ("other.test", "b.test", "c.test")]
    (balancer,) = convert([File(name="h", text=text)]).sections["loadBalancers"].values()
    tls = balancer["tcp"]["tls"]
    loaded = [it["certFile"] for it in tls.get("certificates", ())]
    loaded += [file for file, _ in list_directory(tls["certificateDirectory"])] if "certificateDirectory" in tls else []
    assert [ssl.PEM_cert_to_DER_cert((directory / it).read_text()) for it in dict.fromkeys(loaded)] == served
