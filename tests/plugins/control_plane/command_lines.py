"""Every kind of command line of `kubevip manifest`."""

from __future__ import annotations

K8S = ("daemonset", "--election", "k8s", "--vip", "192.168.0.75", "--vip", "2001:db8::75", "--interface", "eth0")
RAFT = ("daemonset", "--vip", "192.168.0.75", "--members", "n1=192.168.0.70,n2=192.168.0.71, n3=192.168.0.72")
SERVICES = ("--services", "--addresses", "192.168.0.96/27,2001:db8:1::/64")
EVERY = [
    ("pod",),
    ("pod", "--election", "k8s"),
    ("pod", "--election", "k8s", "--installer", "k3s"),
    ("pod", "--vip", "192.168.0.75", "--first"),
    ("pod", "--vip", "192.168.0.75", "--vip", "2001:db8::75", "--installer", "k3s"),
    ("pod", "--vip", "192.168.0.75", "--election", "k8s"),
    ("pod", "--vip", "192.168.0.75/24", "--installer", "k0s", "--timing", "relaxed", "--api-port", "7443"),
    ("daemonset",),
    ("daemonset", *SERVICES, "--share", "192.168.0.75"),
    (*K8S, "--installer", "talos"),
    (*RAFT, "--installer", "rke2"),
    K8S,
    RAFT,
    ("daemonset", *SERVICES),
    ("daemonset", *SERVICES, "--election", "k8s"),
    ("daemonset", *SERVICES, "--local-policy", "--namespace", "shop"),
    ("daemonset", *SERVICES, "--only-service-ports", "--load-balancer-class", "example.com/lan"),
    (*K8S, *SERVICES),
    (*RAFT, *SERVICES),
    ("deployment", "--namespace", "shop", "--interface", "eth0"),
    ("rbac",),
    ("rbac", "--local-policy"),
    ("rbac", "--election", "raft"),
]


def words(arguments: tuple[str, ...]) -> str:
    return " ".join(arguments)
