# The package manager replaces the files of /usr/lib/kubevip/package, but a daemon and its workers load modules and
# libraries for as long as they run. So each build runs from a copy of its own, made of hard links, and the link
# `current` names the copy in use.
set -e
home=/usr/lib/kubevip
build=@BUILD@
config=/etc/kubevip/config.yaml

switch_to_this_build() {
    if [ ! -d "$home/$build" ]; then
        rm -rf "$home/next"
        cp -al "$home/package" "$home/next"
        mv -T "$home/next" "$home/$build"
    fi
    ln -sfn "$build" "$home/current"
}

remove_unused_builds() {
    for directory in "$home"/[0-9]*; do
        # The pattern comes by standard input, or grep would find its own command line.
        if [ "$directory" != "$home/$build" ] && ! echo "$directory/" | grep -qsFf - /proc/[0-9]*/cmdline; then
            rm -rf "$directory"
        fi
    done
}

is_allowed() { # ACTION
    [ ! -x /usr/sbin/policy-rc.d ] || /usr/sbin/policy-rc.d kubevip "$1"
}

# Print the unit's state, or "serving" if the unit is activating only because the node cannot vote yet.
read_state() {
    if [ "$(systemctl is-active kubevip)" = activating ] &&
        /usr/bin/kubevip status --local --json 2>/dev/null | grep -q '"silent_seconds_left": .*[1-9]'; then
        echo serving
    else
        systemctl is-active kubevip || true # again, because the start may have ended meanwhile
    fi
}

upgrade_by() { # COMMAND...
    if is_allowed reload && ! "$@"; then
        echo "kubevip: the running daemon was NOT upgraded; \`journalctl -u kubevip\` says why." >&2
        # The status of version 0.7.0 and older does not show a failed upgrade, so ask the installed version.
        if /usr/bin/kubevip check >&2; then
            echo "kubevip: fix that and run \`systemctl reload kubevip\`, or run \`systemctl restart kubevip\`." >&2
            echo "kubevip: do NOT restart if the journal shows that the installed version crashed or hung." >&2
        else
            echo "kubevip: do NOT restart kubevip or this machine, because \`kubevip check\` fails." >&2
            echo "kubevip: fix that, and run \`systemctl reload kubevip\`." >&2
        fi
    fi
}

# A start may last until the node has joined its cluster, whose other members may not be installed yet: --no-block.
start_or_upgrade() {
    case $(read_state) in
    active | reloading)
        upgrade_by systemctl reload kubevip
        ;;
    serving) # systemd would not reload the unit yet
        upgrade_by /usr/bin/kubevip reload --upgrade
        ;;
    activating)
        ! is_allowed restart || systemctl --no-block restart kubevip
        ;;
    *)
        if [ "$is_new" = no ] || [ ! -e "$config" ] || ! systemctl --quiet is-enabled kubevip || ! is_allowed start; then
            return
        elif /usr/bin/kubevip check; then
            systemctl --no-block start kubevip
        else
            echo "kubevip: not started. Correct $config, then run \`systemctl start kubevip\`."
        fi
        ;;
    esac
}

print_first_steps() {
    echo "kubevip is installed. To share an unused address among your machines, run this on the first one:"
    echo "    kubevip init ADDRESS"
    echo "It prints the command for the others. For a configuration of your own, see /usr/share/doc/kubevip/examples."
}

warn_of_older_installation() {
    for file in /etc/systemd/system/kubevip.service /usr/local/bin/kubevip; do
        if [ -f "$file" ]; then # a masked unit is no file
            echo "kubevip: $file hides the package's, so this version is NOT in use. To change to the package:" >&2
            echo "kubevip:   rm -f /etc/systemd/system/kubevip.service /usr/local/bin/kubevip" >&2
            echo "kubevip:   systemctl daemon-reload; systemctl reenable kubevip; systemctl reload kubevip" >&2
            return
        fi
    done
}

activate_this_build() {
    is_new=yes
    [ ! -e "$home/current" ] || is_new=no
    switch_to_this_build
    enable_unit
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        start_or_upgrade
    fi
    remove_unused_builds
    [ "$is_new" = no ] || [ -e "$config" ] || print_first_steps
    warn_of_older_installation
}

refuse_while_kubevip_runs() {
    for process in $(grep -lsz '^/usr/lib/kubevip/[^/]*/bin/python' /proc/[0-9]*/cmdline | cut -d/ -f3); do
        if [ "$(stat -Lc %d:%i "/proc/$process/root" 2>/dev/null)" = "$(stat -c %d:%i /)" ]; then # not in a container
            echo "kubevip: process $process still runs from /usr/lib/kubevip. Stop it, then remove the package." >&2
            case $state_before in
            active | activating | reloading) systemctl --no-block start kubevip ;; # the package stays, so undo the stop
            esac
            exit 1
        fi
    done
}

stop_and_clean_up() { # PROGRAM: systemctl, or Debian's wrapper of it
    state_before=inactive
    if [ -d /run/systemd/system ]; then
        state_before=$(systemctl is-active kubevip || true)
        "$1" stop kubevip.service || true
    fi
    refuse_while_kubevip_runs
    /usr/bin/kubevip cleanup || echo "kubevip: addresses or tables may be left, for the reason above" >&2
    rm -rf "${home:?}/current" "${home:?}/next" "${home:?}"/[0-9]*
}
