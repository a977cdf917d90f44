"""How Envoy encrypts for backends: for clients' requests, and for health checks."""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

from kubevip_proxy_envoy._resources.names import Resource, extension, inline

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from kubevip import BackendCheck
    from kubevip_dataplane.options import BackendTls


def for_requests(name: str, tls: BackendTls, files: Mapping[Path, bytes], authorities: str, *, is_h2: bool) -> Resource:
    """Return the transport to a backend whose certificate has to bear `name`.

    :param authorities: the file of those that this machine trusts.
    """
    validation: Resource = {}
    if tls.verify:
        matcher = {"san_type": "IP_ADDRESS" if _is_address(name) else "DNS", "matcher": {"exact": name}}
        validation = {
            "trusted_ca": {"filename": authorities} if tls.ca_file is None else inline(files[tls.ca_file]),
            "match_typed_subject_alt_names": [matcher],
        }
    return _transport(name, tls, files, validation, is_h2=is_h2)


def for_checks(
    name: str, tls: BackendTls, files: Mapping[Path, bytes], check: BackendCheck, *, is_h2: bool
) -> Resource:
    """Return the transport of a check that asks for the server `name` ("": none), and has authorities of its own."""
    validation = {} if check.ca_file is None else {"trusted_ca": inline(files[check.ca_file])}
    return _transport(name, tls, files, validation, is_h2=is_h2)


def _transport(
    name: str, tls: BackendTls, files: Mapping[Path, bytes], validation: Resource, *, is_h2: bool
) -> Resource:
    common: Resource = {"tls_params": {"tls_maximum_protocol_version": "TLSv1_3"}}  # as a client it stops at 1.2
    if is_h2:
        common["alpn_protocols"] = ["h2"]
    if validation:
        common["validation_context"] = validation
    if tls.cert_file is not None:
        key = files[tls.key_file or tls.cert_file]
        common["tls_certificates"] = [{"certificate_chain": inline(files[tls.cert_file]), "private_key": inline(key)}]
    sni = {"sni": name} if name and not _is_address(name) else {}
    return extension("tls", "transport_sockets.tls.v3.UpstreamTlsContext", common_tls_context=common, **sni)


def _is_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
