"""Configuration of the check "apiserver"."""

from __future__ import annotations

from ipaddress import ip_address
from pathlib import Path

from attrs import field, frozen

from kubevip import CaFile, CertificateSource, ClientCertificateFile, IPAddress, Port


@frozen(kw_only=True)
class ApiServerConfig:
    """The check `apiserver` passes while the Kubernetes API server on this node is ready.

    Use this check for the virtual IP of a control plane, so that the address leaves a node whose API server has failed.
    """

    address: IPAddress = field(factory=lambda: ip_address("127.0.0.1"))
    """The address at which this node's own API server listens. The default is `127.0.0.1`. Never use the virtual IP,
    because the check would then test the holder's API server instead of this node's.
    """
    port: Port = field(default=Port(6443))
    """The port of the API server, as set by its option `--secure-port`."""
    path: str = "/readyz"
    """The path that the check requests. `/readyz` fails while etcd does not respond, and as soon as the API server
    begins a graceful shutdown.
    """
    server_name: str = "kubernetes"
    """The name that the API server's certificate must contain. The certificates of the usual installers all contain
    `kubernetes`.
    """
    ca_file: CaFile | None = None
    """A PEM file with the CA that signed the API server's certificate. By default the check looks for the CA file of
    kubeadm, k3s, rke2 or k0s. If the check finds no such file, it uses the CA and the token of the Pod's service
    account. While the CA file does not exist yet, the node is unfit to hold the group. When the CA file is renewed,
    kubevip reads the file again.
    """
    cert_file: ClientCertificateFile | None = None
    """A client certificate, for an API server that refuses anonymous requests. `certFile` needs `keyFile` and `caFile`.
    With kubeadm, the check uses no client certificate by default. With k3s, rke2 and k0s, the default is the
    administrator's certificate on the node. If the check does not find that certificate, it uses the certificate that
    the command `kubevip client-certificate` made for kubevip's Pod.
    """
    key_file: Path | None = None
    """The private key of the client certificate in `certFile`. Set both `certFile` and `keyFile`, or neither."""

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
            raise ValueError("caFile: set it together with certFile")

    def find_certificates(self) -> list[CertificateSource]:
        """Return the installer's certificates that the check uses if no key names a file."""
        from kubevip_control_plane._tls_files import find_default_certificates

        return find_default_certificates() if self.ca_file is None else []
