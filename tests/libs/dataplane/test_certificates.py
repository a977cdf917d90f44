"""Which certificates serve a name, and the warning for a certificate that serves none."""

import pytest
from tests.support.certificates import Authority

from kubevip import LoadBalancer, Severity
from kubevip_dataplane.description import find_tls_problems
from kubevip_dataplane.options import Certificate, WorkerTls
from kubevip_dataplane.server_names import Identity, assign_names


def test_name_gets_its_first_certificate_of_each_key_type():
    listed = [(["a.org"], b"ec"), (["*.org"], b"rsa"), (["a.org", "b.org"], b"ec"), (["b.org"], b"rsa")]
    assigned = {name: {*it} for name, it in assign_names([Identity(*it) for it in listed]).items()}
    assert assigned == {"": {0, 1}, "a.org": {0, 1}, "b.org": {2, 3}, "*.org": {1}}


@pytest.mark.parametrize(
    ("name", "is_rsa", "why"),
    [("a.org", True, ""), ("b.org", False, ""), ("a.org", False, "same key type"), ("10.0.0.1", False, "no DNS name")],
)
def test_certificate_that_no_client_gets_has_a_warning(tmp_path, name, is_rsa, why):
    authority = Authority(tmp_path)
    (tmp_path / "more").mkdir()
    (tmp_path / "more/second.pem").write_bytes(authority.issue(name, is_rsa=is_rsa).read_bytes())
    tls = WorkerTls(
        certificates=(Certificate(cert_file=authority.issue("a.org")),), certificate_folder=tmp_path / "more"
    )
    found = find_tls_problems(LoadBalancer(name="x", protocol="tcp", proxy="tcp", port=1), "tcp", tls)
    warnings = [(it.severity, "second.pem" in it.message and why in it.message) for it in found]
    assert warnings == [(Severity.WARNING, True)] * bool(why)
