# The nodes share a bridge. A router connects it to the client, and to nothing else.

address_of() { echo "$NET.$((69 + ${1#n}))"; } # n1 is 192.168.0.70

make_network() {
    local router=$PREFIX-router client=$PREFIX-client
    ip netns add "$router"
    ip netns exec "$router" sysctl -q net.ipv4.ip_forward=1
    ip -n "$router" link add lan up address 02:00:00:00:00:01 type bridge
    ip -n "$router" address add "$NET.1/24" dev lan
    ip netns add "$client"
    ip -n "$router" link add client up type veth peer name eth0 netns "$client"
    ip -n "$router" address add "$CLIENT_NET.1/24" dev client
    configure_host "$client" "$CLIENT_NET.10" "$CLIENT_NET.1"
}

remove_network() {
    ip netns delete "$PREFIX-client" 2>/dev/null || true
    ip netns delete "$PREFIX-router" 2>/dev/null || true
}

configure_host() { # NAMESPACE ADDRESS GATEWAY
    ip -n "$1" link set lo up
    ip -n "$1" link set eth0 address "$(printf 02:00:00:00:00:%02x "${2##*.}")" up
    ip -n "$1" address add "$2/24" dev eth0
    ip -n "$1" route add default via "$3"
}

connect_node() { # NODE
    local other
    ip netns add "$PREFIX-$1"
    ip -n "$PREFIX-router" link add "$1" master lan up type veth peer name eth0 netns "$PREFIX-$1"
    configure_host "$PREFIX-$1" "$(address_of "$1")" "$NET.1"
    for other in 1 2 3 4 5; do # the Pods of the other nodes
        [ "n$other" = "$1" ] || ip -n "$PREFIX-$1" route add "10.244.$other.0/24" via "$(address_of "n$other")"
    done
}

pull_cable() { ip -n "$PREFIX-router" link set "$1" nomaster 2>/dev/null || true; }

disconnect_node() { # NODE
    ip -n "$PREFIX-router" link delete "$1" 2>/dev/null || true
    ip netns delete "$PREFIX-$1" 2>/dev/null || true
}
