# Each node gets a cgroup, which it sees as the root. $STATE/cgroups lists the cluster's cgroup in each hierarchy.

V1_CONTROLLERS="cpu cpuacct cpuset memory devices freezer blkio pids name=systemd"

is_cgroup_v2() { [ -f /sys/fs/cgroup/cgroup.controllers ]; }

v1_hierarchies() { # those that have one of the controllers, such as memory or cpu,cpuacct
    local controller
    for controller in $V1_CONTROLLERS; do
        grep -oP "^\d+:\K([^:]*,)?$controller(,[^:]*)?(?=:)" /proc/self/cgroup || die "cgroups v1 lack $controller"
    done | sort -u
}

make_cgroups() {
    local hierarchy parent
    if is_cgroup_v2; then
        # Below the root: a cgroup that has processes, as the caller's does, cannot pass controllers on.
        echo "/sys/fs/cgroup/$PREFIX" >"$STATE/cgroups"
        delegate_controllers /sys/fs/cgroup
        mkdir -p "/sys/fs/cgroup/$PREFIX"
        delegate_controllers "/sys/fs/cgroup/$PREFIX"
        echo $((100 * CLUSTER_WEIGHT)) >"/sys/fs/cgroup/$PREFIX/cpu.weight"
        return
    fi
    v1_hierarchies >"$STATE/hierarchies"
    for hierarchy in $(cat "$STATE/hierarchies"); do
        # Below the caller's cgroup, and so within its limits.
        parent=/sys/fs/cgroup/${hierarchy#name=}$(awk -F: -v name="$hierarchy" '$2 == name { print $3 }' /proc/self/cgroup)
        echo "$parent/$PREFIX" >>"$STATE/cgroups"
        make_cgroup "$parent/$PREFIX"
        [ ! -f "$parent/$PREFIX/cpu.shares" ] || echo $((1024 * CLUSTER_WEIGHT)) >"$parent/$PREFIX/cpu.shares"
    done
}

make_cgroup() { # FOLDER
    mkdir -p "$1"
    if [ -f "$1/cpuset.cpus" ] && ! is_cgroup_v2; then # v1 begins with no processor and no memory
        cat "$1/../cpuset.cpus" >"$1/cpuset.cpus"
        cat "$1/../cpuset.mems" >"$1/cpuset.mems"
    fi
}

delegate_controllers() { # FOLDER
    sed 's/[^ ]\+/+&/g' "$1/cgroup.controllers" >"$1/cgroup.subtree_control" ||
        die "$1 cannot pass its controllers on; in a container, move its processes into a cgroup below first"
}

enter_cgroups() { # NODE
    local parent
    while read -r parent; do
        make_cgroup "$parent/$1"
        echo 0 >"$parent/$1/cgroup.procs"
    done <"$STATE/cgroups"
}

mount_cgroups() { # FOLDER, in the node's cgroup namespace
    local hierarchy controller
    if is_cgroup_v2; then
        mount -t cgroup2 cgroup2 "$1"
        mkdir "$1/init"
        echo 0 >"$1/init/cgroup.procs"
        delegate_controllers "$1"
        return
    fi
    mount -t tmpfs tmpfs "$1"
    for hierarchy in $(cat "$STATE/hierarchies"); do
        mkdir "$1/${hierarchy#name=}"
        mount -t cgroup -o "${hierarchy/#name=/none,name=}" cgroup "$1/${hierarchy#name=}"
        [[ $hierarchy != *,* ]] || for controller in ${hierarchy//,/ }; do ln -s "$hierarchy" "$1/$controller"; done
    done
}

remove_cgroups() { # [NODE]; fails while a process is left
    local parent
    [ -f "$STATE/cgroups" ] || return 0
    while read -r parent; do
        [ ! -d "$parent/${1:-}" ] || find "$parent/${1:-}" -depth -type d -delete || return 1
    done <"$STATE/cgroups"
}
