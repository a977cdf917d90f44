# Starts and stops guests, and the network between them. The network has no link to the machine that runs them.

plug() { # NAME LAST-BYTE: a namespace on the bridge
    local space=$PREFIX-$1
    ip netns add "$space"
    echo "$space" >>"$STATE/namespaces"
    ip -n "$PREFIX-switch" link add "$1" type veth peer name eth0 address "52:54:00:00:01:$2" netns "$space"
    ip -n "$PREFIX-switch" link set "$1" master br0 up
    ip -n "$space" address add "$NET.$2/24" dev eth0
    ip -n "$space" link set eth0 up
    ip -n "$space" link set lo up
}

remove_namespace() { # NAMESPACE, with its processes
    ip netns pids "$1" | xargs -r kill -9 2>/dev/null || true # a container's processes end with its first
    ip netns delete "$1"
}

unplug() { # NAME
    grep -qxF "$PREFIX-$1" "$STATE/namespaces" || return 0
    ip -n "$PREFIX-switch" link delete "$1" # first, so that the node cannot say goodbye
    remove_namespace "$PREFIX-$1"
    sed -i "/^$PREFIX-$1\$/d" "$STATE/namespaces"
}

make_network() {
    [ ! -e "$STATE/namespaces" ] || return 0
    mkdir -p "$STATE"
    ip netns add "$PREFIX-switch"
    echo "$PREFIX-switch" >"$STATE/namespaces"
    ip -n "$PREFIX-switch" link add br0 up type bridge
    plug client 50
}

last_byte() { # NODE
    [[ $1 =~ ^n[1-5]$ ]] || die "$1: expected a node from n1 to n5"
    echo $((69 + ${1#n}))
}

member() { # NODE
    local byte
    byte=$(last_byte "$1")
    make_network
    plug "$1" "$byte"
}

is_running() { # NODE
    [ -e "$STATE/$1.pid" ] && grep -qsF "$STATE/$1.disk" "/proc/$(cat "$STATE/$1.pid")/cmdline"
}

start_qemu() { # NODE
    local files=$STATE/$1 processor=qemu64
    [ "$MACHINES_ACCEL" = tcg ] || processor=host
    if [ ! -e "$files.disk" ]; then
        qemu-img create -q -f qcow2 -b "$IMAGE/disk" -F raw "$files.disk"
        ip -n "$PREFIX-switch" tuntap add "$1" mode tap
        ip -n "$PREFIX-switch" link set "$1" master br0 up
    fi
    # On a busy machine a guest would get too little time to keep a lease, or to convince its keeper that it lives.
    ip netns exec "$PREFIX-switch" nice -n -10 \
        qemu-system-x86_64 -accel "$MACHINES_ACCEL" -cpu "$processor" -m "$MACHINES_MEMORY" \
        -nodefaults -display none -daemonize -pidfile "$files.pid" \
        -kernel "$IMAGE/vmlinuz" -initrd "$IMAGE/initrd" \
        -append "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 systemd.hostname=$1" \
        -drive "file=$files.disk,if=virtio" -device virtio-rng-pci \
        -netdev "tap,id=net,ifname=$1,script=no,downscript=no" \
        -device "virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:0${1#n}" \
        -serial "file:$files.console" -monitor "unix:$files.monitor,server,nowait" \
        -chardev "socket,id=agent,path=$files.agent,server=on,wait=off" \
        -device virtio-serial-pci -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0
    # Where the kernel schedules by sessions, niceness counts only within one (sched(7)).
    echo -10 2>/dev/null >"/proc/$(cat "$files.pid")/autogroup" || true
}

run() { # NODE COMMAND: standard input goes to the command
    if [ -e "$STATE/$1.disk" ]; then
        python3 "$HERE/agent.py" "$STATE/$1.agent" "${*:2}"
    elif is_container "$1"; then
        run_in_container "$@"
    else
        ip netns exec "$PREFIX-$1" bash -c "${*:2}"
    fi
}

await() { # NODE COMMAND: until the command succeeds in the guest
    local end=$((SECONDS + 600))
    until timeout 60 python3 "$HERE/agent.py" --impatient "$STATE/$1.agent" "$2" </dev/null &>/dev/null; do
        { is_running "$1" && ((SECONDS < end)); } || die "$1 did not come up: see $STATE/$1.console"
        sleep 2
    done
}

guest() { # NODE
    local byte
    byte=$(last_byte "$1")
    make_network
    is_running "$1" || start_qemu "$1"
    await "$1" "[ -e /etc/hostname ] || {
        printf '127.0.0.1 localhost\n127.0.1.1 $1\n' >/etc/hosts
        printf 'auto eth0\niface eth0 inet static\n  address $NET.$byte/24\n' >/etc/network/interfaces.d/eth0
        ifup eth0 && echo $1 >/etc/hostname && sync; }"
}

reboot_guest() { # NODE
    local before
    before=$(run "$1" cat /proc/sys/kernel/random/boot_id </dev/null)
    run "$1" systemd-run --on-active=1 --timer-property=AccuracySec=100ms --quiet systemctl reboot </dev/null
    await "$1" "! grep -q $before /proc/sys/kernel/random/boot_id"
}

tell_qemu() { # NODE COMMAND
    echo "$2" | socat - "unix-connect:$STATE/$1.monitor" >/dev/null
}

pause() { tell_qemu "$1" stop; }

resume() { tell_qemu "$1" cont; }

off_guest() { # NODE
    if is_running "$1"; then kill -9 "$(cat "$STATE/$1.pid")"; fi
    while is_running "$1"; do sleep 0.1; done
    rm -f "$STATE/$1.pid"
}

reboot_node() { # NODE
    if is_container "$1"; then reboot_container "$1"; else reboot_guest "$1"; fi
}

off() { # NODE
    if is_container "$1"; then off_container "$1"; else off_guest "$1"; fi
}

erase() { # NODE
    last_byte "$1" >/dev/null
    off "$1"
    is_container "$1" || ip -n "$PREFIX-switch" link delete "$1"
    rm -rf --one-file-system "${STATE:?}/$1".*
}

down() {
    local space list
    [ -e "$STATE/namespaces" ] || return 0
    while read -r space; do # qemu is in the switch's namespace
        remove_namespace "$space"
    done <"$STATE/namespaces"
    for list in "$STATE"/*.cgroups; do
        remove_cgroups "$list"
    done
    rm -rf "$STATE"
}
