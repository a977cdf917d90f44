"""All TLS contexts for outside peers come from one function, and judge certificates as curl does."""

import inspect
import os
import re
import ssl
import subprocess
import sys
from contextlib import suppress

import pytest
from tests.support.arm import find_arm_python
from tests.support.checkout import ROOT

from kubevip_keeper.tls import make_tls_context

#: These make contexts that never speak with an outside peer.
EXCEPTIONS = {
    "daemon/src/kubevip_keeper/tls.py",
    "libs/dataplane/src/kubevip_dataplane/description.py",  # tests a list of ciphers
    "plugins/election_raft/src/kubevip_election_raft/_tls/keys.py",  # members accept only TLS 1.3, and their own CA
    "plugins/import/src/kubevip_import/_haproxy/binds.py",  # tests a list of ciphers
}


def test_no_other_code_makes_a_context():
    sources = [it for pattern in ("*/src", "libs/*/src", "plugins/*/src") for it in ROOT.glob(f"{pattern}/**/*.py")]
    makers = {
        str(source.relative_to(ROOT))
        for source in sources
        if re.search(r"\b(SSLContext|create_default_context)\(", source.read_text())
    }
    assert {it for it in makers if "k8s_testing" not in it} <= EXCEPTIONS


@pytest.fixture(scope="module")
def pki(tmp_path_factory):
    """Return a directory with two CAs as plain `openssl req -x509` makes them, an intermediate CA, and a leaf."""
    directory = tmp_path_factory.mktemp("pki")

    def make(name, *more):
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        command = ["openssl", "req", "-x509", *key, "-subj", f"/CN={name}", "-out", f"{name}.crt", *more]
        subprocess.run(command, cwd=directory, check=True, capture_output=True)

    make("root")
    make("other")
    make("intermediate", "-CA", "root.crt", "-CAkey", "root.key")
    make("leaf", "-CA", "intermediate.crt", "-CAkey", "intermediate.key", "-addext", "subjectAltName=DNS:leaf")
    chain = (directory / "leaf.crt").read_text() + (directory / "intermediate.crt").read_text()
    (directory / "chain.crt").write_text(chain)
    return directory


def shake_hands(client_context, server_context):
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server, server_hostname="leaf")
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.version() and server.version()


@pytest.mark.process
@pytest.mark.quick
@pytest.mark.parametrize("judge", ["client", "server"])
@pytest.mark.parametrize("ca", ["root", "intermediate", "other"])
def test_any_ca_of_the_chain_is_trusted_and_no_other(pki, ca, judge):
    ca_file = pki / f"{ca}.crt"
    client = make_tls_context(ca_file=ca_file, verify=judge == "client")
    server = make_tls_context(ca_file=ca_file if judge == "server" else None, is_server=True)
    for context in (client, server):
        context.load_cert_chain(pki / "chain.crt", pki / "leaf.key")
    if ca == "other":
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(client, server)
    else:
        assert shake_hands(client, server)


def check_defaults():
    for context in (make_tls_context(), make_tls_context(verify=False), make_tls_context(is_server=True)):
        ciphers = context.get_ciphers()
        exchanges = {it["kea"] for it in ciphers}
        assert exchanges <= {"kx-any", "kx-ecdhe", "kx-dhe"}  # the first is that of TLS 1.3
        assert "kx-ecdhe" in exchanges  # a peer with TLS 1.2 needs it; some builds of OpenSSL lack DHE
        assert not {"sha1", "md5"} & {it["digest"] for it in ciphers}
        assert context.security_level >= 2
        assert context.minimum_version >= ssl.TLSVersion.TLSv1_2  # the machine's policy may be stricter
        assert context.options & ssl.OP_NO_COMPRESSION


def test_defaults_have_forward_secrecy():
    check_defaults()


@pytest.mark.process
@pytest.mark.parametrize("delivery", ["image", "packages"])
def test_policy_is_the_same_on_each_delivered_python(pki, delivery):
    """The packages bundle Debian's Python, which takes its defaults from OpenSSL."""
    python = [sys.executable] if delivery == "image" else find_arm_python()
    environment = {**os.environ, "OPENSSL_CONF": os.devnull}
    script = f"""
import ssl, sys
from contextlib import suppress
sys.path.insert(0, {str(ROOT / "daemon/src")!r})
from kubevip_keeper.tls import make_tls_context
{inspect.getsource(shake_hands)}
{inspect.getsource(check_defaults)}
check_defaults()
for ca in ("root.crt", "intermediate.crt"):
    contexts = make_tls_context(ca_file=ca), make_tls_context(ca_file=ca, is_server=True)
    for context in contexts:
        context.load_cert_chain("chain.crt", "leaf.key")
    assert shake_hands(*contexts)
"""
    done = subprocess.run(
        [*python, "-B", "-c", script], cwd=pki, env=environment, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
