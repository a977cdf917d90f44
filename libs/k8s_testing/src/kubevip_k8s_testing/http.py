"""A fake cluster on a socket. `python -m kubevip_k8s.testing` is the same as a process.

context = Authority().server_context(directory)
async with served(FakeCluster(), tls=context) as place:
... place.url
"""

from kubevip_k8s_testing._server import Served, served
from kubevip_k8s_testing._serving.certificates import SERVER_NAMES, Authority, kubeconfig, write_kubeconfig

__all__ = ["SERVER_NAMES", "Authority", "Served", "kubeconfig", "served", "write_kubeconfig"]
