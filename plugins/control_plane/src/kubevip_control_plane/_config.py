"""Configuration of the check "apiserver"."""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path

from attrs import field, frozen

from kubevip import CaFile, CertificateSource, ClientCertificateFile, IPAddress, Port


@frozen(kw_only=True)
class ApiServerConfig:
    """The check "apiserver": whether the API server of this very node is ready."""

    address: IPAddress = field(factory=lambda: ip_address("127.0.0.1"))
    """The API server's address on this node. Never the virtual IP, which may lead to another node."""
    port: Port = field(default=Port(6443))
    """The API server's port: `--secure-port`."""
    path: str = "/readyz"
    """The path to ask. `/readyz` fails while etcd does not answer and from the moment of a graceful stop on."""
    server_name: str = "kubernetes"
    """The name that the server's certificate has to bear; every installer's certificate has this default."""
    ca_file: CaFile | None = None
    """The CA of the server's certificate.

    Default: that of kubeadm, k3s, rke2 or k0s, or else that of the Pod's service account,
    with its token. A file that is not there yet is awaited, one that was renewed is read again; the node is unfit
    meanwhile."""
    cert_file: ClientCertificateFile | None = None
    """A client certificate, where anonymous requests are refused. Default: none for kubeadm; for k3s, rke2 and k0s that
    of the administrator, or else that of `kubevip client-certificate`."""
    key_file: Path | None = None
    """The key of the client certificate; both or none."""

    def __attrs_post_init__(self) -> None:
        """Check how the settings relate.

        :raises ValueError: naming the field.
        """
        if not self.path.startswith("/") or not self.path.isascii() or not self.path.isprintable() or " " in self.path:
            raise ValueError(f"path: expected an absolute path such as /readyz, got {self.path!r}")
        if not self.server_name.isascii() or not self.server_name.replace("-", "").replace(".", "").isalnum():
            raise ValueError(f"serverName: expected a host name, got {self.server_name!r}")
        if (self.cert_file is None) != (self.key_file is None):
            raise ValueError("certFile and keyFile: set both or none")
        if self.cert_file is not None and self.ca_file is None:
            raise ValueError("caFile: set it, too, beside certFile")

    def find_certificates(self) -> list[CertificateSource]:
        """Return the installer's certificates that the check uses if no key names a file."""
        from kubevip_control_plane._check.credentials import find_default_certificates

        return find_default_certificates(self)
