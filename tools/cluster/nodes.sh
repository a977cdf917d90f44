# A node is a set of namespaces, with an overlay on the shared Debian as its disk.

up() { # N
    local number imports=()
    [[ ${1:-} == [1-5] ]] || die "expected 1 to 5 nodes"
    [ -f "$IMAGES/kubevip.tar" ] || die "run \`cluster prepare\` first"
    [ ! -d "$STATE" ] || die "the cluster $CLUSTER is up already; \`cluster down\` removes it"
    mkdir -p "$STATE/layer/opt"
    cp -r "$HERE/node/." "$STATE/layer"
    cp -al "$CLUSTER_DIR/kubevip" "$STATE/layer/opt/" # a later `prepare` leaves this copy alone
    ln -s /opt/kubevip/bin/kubevip "$STATE/layer/usr/local/bin/"
    make_cgroups
    make_network
    for number in $(seq "$1"); do
        on "n$number"
        import_images "n$number" kubevip pause kube-proxy coredns shop &
        imports+=($!)
    done
    for number in "${imports[@]}"; do wait "$number"; done
    say "the nodes are up"
}

down() {
    local node
    [ -d "$STATE" ] || return 0
    for node in "$STATE"/n?; do [ ! -d "$node" ] || off "${node##*/}"; done
    remove_cgroups
    remove_network
    rm -rf --one-file-system "$STATE"
    say "the cluster $CLUSTER is down"
}

on() { # NODE
    [[ ${1:-} == n[1-5] && -d $STATE ]] || die "expected a node from n1 to n5, of a cluster that is up"
    mkdir -p "$STATE/$1"/{upper,work,root,var/lib,var/log}
    connect_node "$1"
    setsid nsenter "--net=/run/netns/$PREFIX-$1" unshare --mount --uts --ipc --pid --kill-child "$SELF" _enter "$1" \
        </dev/null >>"$STATE/$1/boot.log" 2>&1 &
    echo $! >"$STATE/$1/pid"
    await 120 "containerd of $1: $STATE/$1/boot.log" \
        "$SELF" exec "$1" test -f /etc/cluster/init -a -S /run/containerd/containerd.sock
}

off() { # NODE
    local pid
    [[ ${1:-} == n[1-5] ]] || die "expected a node from n1 to n5"
    pull_cable "$1" # first, so that no other node hears of its end
    if pid=$(first_process_of "$1"); then kill -KILL "$pid"; fi
    await 120 "the end of $1" remove_cgroups "$1"
    disconnect_node "$1"
}

first_process_of() { # NODE
    local pid
    pid=$(cat "$STATE/$1/pid" 2>/dev/null) && grep -qa "_enter.$1" "/proc/$pid/cmdline" 2>/dev/null &&
        pgrep --parent "$pid"
}

run() { # NODE CMD...
    local pid
    if [ "$1" = client ]; then
        ip netns exec "$PREFIX-client" env -i "PATH=$PATH" "HOME=$STATE" "${@:2}"
    else
        pid=$(first_process_of "$1") || die "$1 does not run"
        nsenter --target "$pid" --mount --uts --ipc --net --pid --cgroup \
            env -i "PATH=$NODE_PATH" HOME=/root KUBECONFIG=/etc/kubernetes/admin.conf "${@:2}"
    fi
}

import_images() { # NODE NAME...
    local name
    for name in "${@:2}"; do run "$1" ctr -n k8s.io images import - <"$IMAGES/$name.tar" >/dev/null; done
}

boot() { # NODE; this is its process 1
    local node=$STATE/$1 name
    mount -t overlay overlay -o "lowerdir=$STATE/layer:$ROOT,upperdir=$node/upper,workdir=$node/work" "$node/root"
    cd "$node/root"
    for name in var/lib var/log; do mount --bind "$node/$name" "$name"; done
    for name in run tmp dev; do mount -t tmpfs tmpfs "$name"; done
    mount -t proc proc proc
    mount -t sysfs -o ro sysfs sys
    mount_cgroups sys/fs/cgroup
    make_devices
    hide_machine_settings
    name_node "$1"
    mkdir -p old
    pivot_root . old
    cd /
    hash -r
    PATH=$NODE_PATH
    umount --lazy /old
    mount --make-rshared /
    exec env -i "PATH=$NODE_PATH" /etc/cluster/init
}

make_devices() {
    cp -a /dev/{null,zero,full,random,urandom,tty} dev/
    mkfifo dev/kmsg # the kubelet wants to open it
    mkdir dev/pts dev/shm
    mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
    ln -s pts/ptmx dev/ptmx
    ln -s /proc/self/fd dev/fd
}

hide_machine_settings() { # The kubelet would change them for the whole machine. It sees its values in plain files.
    local setting name
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        name=${setting%=*}
        echo "${setting#*=}" >"run/sysctl-${name##*/}"
        mount --bind "run/sysctl-${name##*/}" "proc/sys/$name"
    done
}

name_node() { # NODE
    echo 1 >proc/sys/net/ipv4/ip_forward
    echo "$1" >proc/sys/kernel/hostname
    printf '127.0.0.1 localhost\n%s %s\n' "$(address_of "$1")" "$1" >etc/hosts
    echo "KUBELET_EXTRA_ARGS=--node-ip=$(address_of "$1")" >etc/default/kubelet
    [ -s etc/machine-id ] || tr -d - <proc/sys/kernel/random/uuid >etc/machine-id
    mkdir -p etc/cni/net.d
    sed "s/NUMBER/${1#n}/" etc/cluster/pods.conflist >etc/cni/net.d/10-pods.conflist
}
