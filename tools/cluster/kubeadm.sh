# Makes a cluster of the nodes, with the commands of docs/how-to/install/control-plane.md.

create() { # CONTROL-PLANE-NODES WORKERS
    local number
    [[ ${1:-} == [1-5] && ${2:-} == [0-4] ]] || die "expected the numbers of control-plane nodes and workers, such as 3 1"
    up $(($1 + $2))
    write_static_pod n1 '--first >'
    run_kubeadm n1 first
    for number in $(seq 2 $(($1 + $2))); do
        if ((number <= $1)); then
            write_static_pod "n$number" '[0-9] >'
            run_kubeadm "n$number" control-plane
        else
            run_kubeadm "n$number" worker
        fi
    done
}

write_static_pod() { # NODE PATTERN: runs the first `kubevip manifest pod` of the guide that matches
    local command
    command=$(grep -m 1 "^kubevip manifest pod .*$2" "$CHECKOUT/docs/how-to/install/control-plane.md") || die "the guide has no $2"
    run "$1" sh -ec "mkdir -p /etc/kubernetes/manifests; $command"
}

run_kubeadm() { # NODE ROLE
    local log=$STATE/$1/kubeadm.log printed=$STATE/n1/kubeadm.log words
    case ${2:-} in
    first) words=(init --config /etc/cluster/kubeadm.yaml --upload-certs) ;;
    control-plane | worker)
        read -ra words <<<"$(grep -oE -- 'join \S+:6443|--(token|discovery-token-ca-cert-hash) \S+' "$printed" | awk '!seen[$0]++' | xargs)"
        ;;
    *) die "expected the role first, control-plane or worker" ;;
    esac
    if [ "$2" = control-plane ]; then
        words+=(--control-plane --patches /etc/cluster/patches)
        words+=("$(grep -oE -m 1 -- '--certificate-key \S+' "$printed" | tr ' ' =)")
    fi
    [ "$2" = worker ] || import_images "$1" etcd kube-apiserver kube-controller-manager kube-scheduler
    run "$1" kubeadm "${words[@]}" --ignore-preflight-errors=SystemVerification,Swap,ImagePull >"$log" 2>&1 ||
        die "kubeadm ${words[0]} failed on $1: $(tail -n 20 "$log")"
    [ "$2" != first ] || run "$1" kubectl apply -f /etc/cluster/dns.yaml >/dev/null
    say "kubeadm ${words[0]} is done on $1"
}
