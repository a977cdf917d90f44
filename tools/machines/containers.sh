# Boots the guests' Debian in containers of systemd-nspawn. They have systemd and dpkg, and share this machine's kernel.

container() { # NODE: its files last until `erase` or `down`
    local files=$STATE/$1 end=$((SECONDS + 300))
    member "$1"
    mkdir -p "$files".{root,upper,work}
    (
        enter_cgroup "$1"
        # shellcheck disable=SC2016
        exec setsid unshare --mount sh -ec '
            mount -t overlay -o "lowerdir=$1,upperdir=$2.upper,workdir=$2.work" overlay "$2.root"
            echo "$3" >"$2.root/etc/hostname"
            : >"$2.root/etc/fstab"
            exec systemd-nspawn --quiet --boot --register=no --keep-unit --resolv-conf=off --link-journal=no \
                --console=passive --capability=CAP_NET_ADMIN --directory "$2.root" --machine "$4" --hostname "$3" \
                --network-namespace-path "/run/netns/$4"' sh "$IMAGE/root" "$files" "$1" "$PREFIX-$1"
    ) </dev/null &>"$files.console" &
    echo $! >"$files.pid"
    until run "$1" systemctl is-active multi-user.target </dev/null &>/dev/null; do
        { kill -0 $! 2>/dev/null && ((SECONDS < end)); } || die "$1 did not come up: see $files.console"
        sleep 0.5
    done
}

enter_cgroup() { # NODE: systemd takes over the cgroup that it starts in, so each container gets its own
    local hierarchy
    for hierarchy in /sys/fs/cgroup{,/systemd,/unified}; do
        [ -e "$hierarchy/cgroup.procs" ] || continue
        mkdir "$hierarchy/$PREFIX-$1"
        echo "$hierarchy/$PREFIX-$1" >>"$STATE/$1.cgroups"
        echo 0 >"$hierarchy/$PREFIX-$1/cgroup.procs"
    done
}

run_in_container() { # NODE: its files last until `erase` or `down` COMMAND
    local init
    init=$(pgrep --parent "$(cat "$STATE/$1.pid")" --exact systemd)
    nsenter --all --target "$init" env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin bash -lc "cd; ${*:2}"
}

is_container() { [ -e "$STATE/$1.root" ]; } # NODE

reboot_container() { # NODE
    local end=$((SECONDS + 120))
    run "$1" systemctl --no-block poweroff </dev/null || true # the shutdown may kill the command
    while pgrep --parent "$(cat "$STATE/$1.pid")" >/dev/null; do
        ((SECONDS < end)) || die "$1 did not shut down"
        sleep 0.2
    done
    off_container "$1"
    container "$1"
}

off_container() { # NODE: its namespace goes too, so that no address and no nftables table outlasts the power cut
    unplug "$1"
    remove_cgroups "$STATE/$1.cgroups"
}

remove_cgroups() { # LIST: after their processes were killed
    local cgroup end=$((SECONDS + 60))
    [ -e "$1" ] || return 0
    while read -r cgroup; do
        until [ ! -d "$cgroup" ] || find "$cgroup" -depth -type d -delete 2>/dev/null; do
            ((SECONDS < end)) || die "$cgroup still has processes"
            sleep 0.2
        done
    done <"$1"
    rm "$1"
}
