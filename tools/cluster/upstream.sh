# Runs test/e2e/network/loadbalancer.go of Kubernetes from the client. The cluster needs two workers, and a pool `global`.

AGNHOST=registry.k8s.io/e2e-test-images/agnhost:2.56 # the name that these tests ask for

upstream() { # [OPTIONS OF ginkgo]
    local programs node workers
    programs=$("$CHECKOUT/tools/apiserver" upstream)
    [ -f "$IMAGES/agnhost.tar" ] || unshare --mount "$SELF" _agnhost "$programs/agnhost"
    for node in "$STATE"/n?; do import_images "${node##*/}" agnhost; done
    run n1 cat /etc/kubernetes/admin.conf >"$STATE/admin.conf"
    workers=$(run n1 kubectl get nodes --output name --selector '!node-role.kubernetes.io/control-plane' | wc -l)
    run client "$programs/ginkgo" --no-color --procs 6 --label-filter 'Feature: containsAny LoadBalancer' \
        --json-report upstream.json --output-dir "$STATE" "$@" "$programs/e2e.test" -- \
        --kubeconfig "$STATE/admin.conf" --kubectl-path "$ROOT/usr/local/bin/kubectl" --provider skeleton \
        --dump-logs-on-failure=false --num-nodes "$workers" # only the first of the processes counts them itself
}

_agnhost() { # PROGRAM
    stage_busybox
    rm "$STAGE"/bin/{sh,nc,wget} # busybox's own nc and wget, which its shell prefers, fail with the tests' options
    stage /bin/sh /usr/bin/{curl,nc,wget}
    install -D /dev/stdin "$STAGE/etc/wgetrc" <<<"tries = 1" # the tests expect some requests to time out
    cp "$1" "$STAGE/agnhost"
    make_staged_image "$AGNHOST" --entrypoint '["/agnhost"]' --cmd pause
}
