"""The static Pod of docs/how-to/serve/bgp.md: the API servers behind a BIRD router, from `kubeadm init`."""

from tests.cluster.cluster import VIP, documented, eventually

STATIC_POD = documented("how-to/serve/bgp.md", "kubevip manifest pod", "--bgp-peer")
ADDRESS = STATIC_POD.partition("--vip ")[2].split()[0]
#: With fewer nodes, etcd does not survive the loss of one.
ROLES = {"n1": "first", "n2": "control-plane", "n3": "control-plane"}


def wait_until_served_by(cluster, nodes):
    def ask_often():
        line = f"curl --silent --insecure --fail --max-time 10 https://{ADDRESS}:6443/readyz"
        return cluster.sh("client", f"for _ in $(seq 20); do {line}; done") == "ok" * 20

    eventually(lambda: cluster.routed_to(ADDRESS) == nodes, f"routes to {nodes}")
    eventually(ask_often, f"20 answers in a row from {nodes}")


def test_control_plane_starts_at_a_routed_address_and_survives_its_first_node(nodes):
    nodes.tool("up", len(ROLES))
    nodes.sh("n1", f"sed -i s/{VIP}/{ADDRESS}/ /etc/cluster/kubeadm.yaml")  # for --control-plane-endpoint
    with nodes.running_bird(ROLES):
        joined = []
        for node, role in ROLES.items():
            nodes.sh(node, f"mkdir -p /etc/kubernetes/manifests; {STATIC_POD}")
            nodes.tool("kubeadm", node, role)
            joined.append(node)
            wait_until_served_by(nodes, joined)
        for node in ROLES:  # the Pod starts before the API server, and must attract no client until that is ready
            log = nodes.sh(node, "cat /var/log/pods/*kubevip*/kubevip/0.log")
            assert log.index("health fit") < log.index("vip announced")
        assert f"https://{ADDRESS}:6443" in nodes.kubectl("config view")

        nodes.tool("off", "n1")
        wait_until_served_by(nodes, ["n2", "n3"])
        eventually(lambda: nodes.sh("n2", "kubectl label node n2 --overwrite survived=yes"), "a write to etcd")

        nodes.tool("on", "n1")
        wait_until_served_by(nodes, joined)

        # A node whose API server is gone leaves the address, so its own programs reach the other nodes.
        nodes.sh("n2", "mv /etc/kubernetes/manifests/kube-apiserver.yaml /root/")
        wait_until_served_by(nodes, ["n1", "n3"])
        assert eventually(lambda: nodes.sh("n2", "kubectl get --raw /readyz"), "the API, from n2") == "ok"
