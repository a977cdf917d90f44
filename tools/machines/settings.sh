# Places and addresses, and the helpers that all parts use.

export MACHINES=${MACHINES:-dev} MACHINES_DIR=${MACHINES_DIR:-/var/tmp/kubevip-machines}
MACHINES_ACCEL=${MACHINES_ACCEL:-tcg} # qemu emulates the processor; `kvm` is faster where it works
MACHINES_MEMORY=${MACHINES_MEMORY:-1024} # of a guest, in MB
IMAGE=$MACHINES_DIR/image # the disk, kernel and initrd that all guests share
STATE=$MACHINES_DIR/$MACHINES # holds sockets, whose paths have 107 bytes at most
PREFIX=kubevip-machines-$MACHINES # of the network namespaces

NET=192.168.0 # the addresses of the documentation; they exist in the namespaces alone

say() { printf '%4d s  %s\n' "$SECONDS" "$*" >&2; }

die() {
    say "$*"
    exit 1
}

[[ $MACHINES =~ ^[a-z0-9]{1,20}$ && $MACHINES != image ]] || die "MACHINES: expected up to 20 of a-z and 0-9"
