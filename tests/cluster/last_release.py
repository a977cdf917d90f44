"""Installs the last release in a real cluster, so that a test can upgrade from it."""

SERVICES = "daemonset --services --pool default=192.168.0.200/29 --last-resort"


def import_release(cluster, node):
    with (cluster.folder / "images" / "released.tar").open("rb") as image:
        cluster.sh(node, "ctr -n k8s.io images import -", stdin=image)


def released(cluster, node, options):
    """Return a manifest as the last release prints it."""
    run = "ctr -n k8s.io run --rm docker.io/library/kubevip:released manifest"
    return cluster.sh(node, f"{run} kubevip manifest {options} --image kubevip:released", input="")
