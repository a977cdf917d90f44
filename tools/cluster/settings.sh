# Versions, places and addresses, and the helpers that all parts use.

# conda-forge has no newer Kubernetes. tests/cluster/upstream follows this release.
KUBERNETES=1.34.3 ETCD=3.4.16 COREDNS=1.8.4 PAUSE=3.10.1 # node/etc names some of them, too
REPOSITORY=localhost/cluster

export CLUSTER=${CLUSTER:-dev} CLUSTER_DIR=${CLUSTER_DIR:-/var/tmp/kubevip-cluster}
CLUSTER_WEIGHT=${CLUSTER_WEIGHT:-8} # against the rest of the machine, the cluster weighs as much as so many processes
CHECKOUT=${HERE%/tools/cluster}
ROOT=$CLUSTER_DIR/root     # the Debian that all nodes share
IMAGES=$CLUSTER_DIR/images # an archive for each image
STATE=$CLUSTER_DIR/clusters/$CLUSTER
PREFIX=kubevip-$CLUSTER # of its network namespaces and its cgroup

# The addresses of the documentation. They exist in the namespaces alone.
NET=192.168.0 CLIENT_NET=203.0.113
NODE_PATH=/usr/local/bin:/usr/sbin:/usr/bin

say() { printf '%4d s  %s\n' "$SECONDS" "$*" >&2; }

die() {
    say "$*"
    exit 1
}

await() { # SECONDS WHAT CMD...
    local end=$((SECONDS + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || die "waited in vain for $what"
        sleep 0.5
    done
}

[[ $CLUSTER =~ ^[a-z0-9]{1,20}$ ]] || die "CLUSTER: expected up to 20 of a-z and 0-9"
