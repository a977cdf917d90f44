"""`check`, the status and the metrics report a certificate that expires or does not fit its use."""

from base64 import b64encode
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID
from hypothesis import given
from hypothesis import strategies as st
from tests.support.certificates import make_certificate
from tests.support.check_command import check, load_registry

from kubevip.status import CertificateRow, Status, problems_of
from kubevip_daemon._config.options import Options
from kubevip_daemon._config.review.certificates import (
    describe_dates,
    describe_misuse,
    examine_automatic_certificates,
    find_expiring,
)
from kubevip_daemon._config.survey import survey
from kubevip_keeper.x509 import read_certificates
from kubevip_metrics._state import state_metrics

NOW = datetime.now(UTC).replace(microsecond=0)
KEY = ec.generate_private_key(ec.SECP256R1())
KEY_PEM = KEY.private_bytes(
    serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
).decode()
CA = make_certificate("ca", is_ca=True)


def make(first=-10, last=100, *, usage=None, is_ca=False, issuer=CA):
    """Return a certificate for shop.example that is valid between so many days from now."""
    dates = {"first": NOW + timedelta(days=first), "last": NOW + timedelta(days=last)}
    usages = [usage] if usage else []
    return make_certificate(
        "shop", "*.shop.example", issuer=issuer, key=KEY, is_ca=is_ca, usages=usages, **dates
    ).pem.decode()


EXPIRED = make(-100, -10, is_ca=True)


@pytest.mark.parametrize(
    ("pem", "use", "problem"),
    [
        (make(), "server", ""),
        (make(-1, 20_000), "server", ""),  # after 2049 dates have another form
        (make(-1, 1), "server", ""),
        (make(-60, 29), "server", ""),  # it is about to be renewed
        (make(-80, 10), "server", "expires on"),
        (make(-700, 29), "client", "expires on"),
        (make(1, 10), "server", "not valid before"),
        (make() + EXPIRED, "server", "expired on"),
        (EXPIRED + make(is_ca=True), "ca", ""),
        (EXPIRED, "ca", "expired on"),
        (make(), "ca", "no certificate of a CA"),
        (make(issuer=None), "ca", ""),
        (make(usage=ExtendedKeyUsageOID.CLIENT_AUTH), "server", "not for a TLS server"),
        (make(usage=ExtendedKeyUsageOID.SERVER_AUTH), "client", "not for a TLS client"),
        (make(usage=ExtendedKeyUsageOID.SERVER_AUTH), "server", ""),
    ],
    ids=lambda it: "pem" if it.startswith("-") else it,
)
def test_certificate_is_judged_by_its_dates_and_its_use(pem, use, problem):
    chain = read_certificates(pem)
    found = describe_dates(find_expiring(chain, use), NOW.timestamp()) or describe_misuse(chain, use)
    assert problem in found
    assert bool(found) == bool(problem)


@given(st.integers(0, 300), st.binary(max_size=4))
def test_damaged_certificate_raises_nothing(position, junk):
    der = x509.load_pem_x509_certificate(EXPIRED.encode()).public_bytes(serialization.Encoding.DER)
    encoded = b64encode(der[:position] + junk + der[position + 1 :]).decode()
    assert len(read_certificates(f"-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----")) <= 1


def balancer(**keys):
    backends = [{"url": "https://b1"}]
    return {
        "loadBalancers": [{"name": "a", "type": "http", "port": 443, "bindTo": "all", "backends": backends, **keys}]
    }


def node_check(**keys):
    return {"groups": {"web": {"healthCheck": keys}}}


#: Each section that names a certificate file, a directory with it, or a kubeconfig that has it.
SECTIONS = [
    lambda file, directory, kubeconfig: balancer(http={"tls": {"certificates": [{"certFile": file}]}}),
    lambda file, directory, kubeconfig: balancer(http={"tls": {"certificateFolder": directory}}),
    lambda file, directory, kubeconfig: balancer(http={"backendTls": {"certFile": file}}),
    lambda file, directory, kubeconfig: balancer(healthCheck={"type": "https", "caFile": file}),
    lambda file, directory, kubeconfig: node_check(type="http", tls=True, caFile=file),
    lambda file, directory, kubeconfig: node_check(type="apiserver", caFile=file),
    lambda file, directory, kubeconfig: {"observers": {"webhook": {"url": "https://h/", "caFile": file}}},
    lambda file, directory, kubeconfig: {
        "elections": {"etcd": {"endpoints": "https://h", "certFile": file, "keyFile": file}}
    },
    lambda file, directory, kubeconfig: {"elections": {"k8s": {"kubeconfig": kubeconfig}}},
    lambda file, directory, kubeconfig: {"elections": {"raft": {"join": "192.0.2.9", "pki": directory}}},
]
BASE = {
    "apiVersion": "kubevip/v1",
    "elections": {"single": {}},
    "virtualIPs": [{"name": "web", "address": "192.0.2.9"}],
}


@pytest.mark.parametrize("section", SECTIONS, ids=range(len(SECTIONS)))
def test_check_warns_of_every_expired_certificate(section, tmp_path):
    (tmp_path / "tls.crt").write_text(EXPIRED + KEY_PEM)
    (tmp_path / "kubeconfig").write_text(
        "current-context: c\ncontexts: [{name: c, context: {user: u}}]\n"
        f"users: [{{name: u, user: {{client-certificate-data: {b64encode(EXPIRED.encode()).decode()}}}}}]"
    )
    keys = section(str(tmp_path / "tls.crt"), str(tmp_path), str(tmp_path / "kubeconfig"))
    _, output = check(BASE | keys, tmp_path)
    (line,) = (it for it in output.splitlines() if "the certificate expired on" in it)
    assert f": warning: {tmp_path}/" in line


def test_check_warns_of_a_host_without_a_certificate(tmp_path):
    (tmp_path / "tls.crt").write_text(make() + KEY_PEM)
    hosts = ("www.shop.example", "*.shop.example", "shop.example", "192.0.2.9")
    routes = [{"host": host, "answer": {"status": 200}} for host in hosts]
    keys = balancer(http={"tls": {"certificateFolder": str(tmp_path)}, "routes": routes})
    assert "no certificate is valid for the host shop.example; add one" in check(BASE | keys, tmp_path)[1]


def test_damaged_certificate_is_not_reported_as_a_missing_one(tmp_path):
    (tmp_path / "good.pem").write_text(make() + KEY_PEM)
    (tmp_path / "damaged.pem").write_text("junk")
    files = [{"certFile": str(tmp_path / name)} for name in ("damaged.pem", "good.pem")]
    routes = [{"host": "blog.example", "answer": {"status": 200}}]
    output = check(BASE | balancer(http={"tls": {"certificates": files}, "routes": routes}), tmp_path)[1]
    assert "damaged.pem" in output
    assert "no certificate is valid" not in output


def test_status_and_metrics_report_the_certificates():
    bad = [CertificateRow(f"/{number}.crt", "server", number, "it has expired") for number in range(1000)]
    status = Status(certificates=(CertificateRow("/good.crt", "ca", 9e9), *bad))
    problems = problems_of(status)
    assert (len(problems), problems[0].message) == (31, "/0.crt: it has expired")
    assert sum(len(it.objects) for it in problems) == 1000
    samples = {it.name: [sample.value for sample in it.samples[:2]] for it in state_metrics(status)}
    assert samples["kubevip_certificate_expiry_timestamp_seconds"] == [9e9, 0]
    assert samples["kubevip_certificate_problem"] == [0, 1]


@pytest.mark.parametrize("is_used", [True, False])
def test_expired_automatic_certificate_is_a_problem(tmp_path, is_used):
    (tmp_path / "automatic-certificates").mkdir()
    (tmp_path / "automatic-certificates/shop.pem").write_text(EXPIRED + KEY_PEM)
    check(BASE | balancer(http={"tls": {"automaticCertificates": True}} if is_used else {}), tmp_path)
    resolved = survey(Options(config=tmp_path / "config.yaml", node="n1"), load_registry()).resolved
    rows = examine_automatic_certificates(resolved, tmp_path)
    assert [(it.expires_at < NOW.timestamp(), bool(it.problem)) for it in rows] == [(True, True)] * is_used
