# The job of each extra, as a function. test_extras.py runs one in namespaces of its own, whose end ends all processes.
# `kubevip` and `python` are those of the installation; $TESTS is the Python of the tests, and $ETCD an etcd.
VIP=198.51.100.9 OWN=198.51.100.1 FAR=198.51.100.2

ip link set lo up
ip link add d0 up type veth peer name d1
ip address add $OWN/24 dev d0
unshare --net sleep 1000 &
neighbour=$!
until [ "$(readlink /proc/$neighbour/ns/net)" != "$(readlink /proc/$$/ns/net)" ]; do sleep 0.01; done
ip link set d1 netns $neighbour
far() { nsenter --net --target $neighbour "$@"; }
far ip link set d1 up
far ip address add $FAR/24 dev d1

await() {
    until eval "$1" >answer 2>&1; do
        [ ! -e ended ] || { cat answer; exit 1; }
        sleep 0.2
    done
}

start() { # each argument is a line of the file
    printf '%s\n' 'apiVersion: kubevip/v1' "$@" >config.yaml
    { kubevip run --config config.yaml --state-dir state --node n1 --insecure || touch ended; } &
}

get() { curl --silent --fail --max-time 5 --noproxy '*' "$@"; }
holds() { await "ip address | grep -q ' $VIP/'"; }

serve_files() {
    echo served >file
    far "$TESTS" -m http.server --bind $FAR 8080 2>requests >&2 &
    await "get $FAR:8080/file"
}

serve_api() {
    "$TESTS" -m kubevip_k8s.testing --directory api --services 1 >api.json &
    await '[ -s api.json ]'
    export KUBECONFIG=$PWD/api/kubeconfig
}

ask_api() { # RESOURCE [OPTIONS OF CURL]
    local server token
    server=$(grep -o 'https://[0-9.:]*' api.json)
    token=$("$TESTS" -c 'import sys, yaml; print(yaml.safe_load(sys.stdin)["users"][0]["user"]["token"])' <"$KUBECONFIG")
    get --insecure -H "Authorization: Bearer $token" -H 'Content-Type: application/json' "${@:2}" \
        "$server/api/v1/namespaces/kube-system/$1"
}

SINGLE='elections: {single: {}}'
ADDRESS="virtualIPs: [{name: web, address: $VIP}]"
BACKENDS="backends: [{address: $FAR, port: 8080}]"
RAFT="elections: {raft: {timing: relaxed, members: [{name: n1, address: $OWN}]}}"

balance() { # TYPE PROXY
    serve_files
    start "loadBalancers: [{name: web, type: $1, proxy: $2, port: 80, bindTo: all, $BACKENDS}]"
    await "far curl -sf -m 5 --noproxy '*' $OWN/file"
}

lead() { # ELECTIONS [KEYS OF THE GROUP [MORE LINES]]
    start "$1" "groups: {web: {${2:-}}}" "$ADDRESS" "${@:3}"
    holds
}

job_raft() { lead "$RAFT"; }
job_cluster() {
    kubevip init $VIP --timing relaxed --node n1 --config config.yaml --state-dir state
    { kubevip run --config config.yaml --state-dir state --node n1 || touch ended; } &
    holds && kubevip apply --state-dir state
}
job_keys() { kubevip raft keys init --members n1,n2 && kubevip raft keys show keys/n1; }
job_arp() { start "$SINGLE" "$ADDRESS" && await "far ping -c1 -W1 $VIP"; }
job_tcp() { balance tcp tcp; }
job_http() { balance http http; }
job_envoy() { balance http envoy; }
job_nft() { echo 1 >/proc/sys/net/ipv4/ip_forward && balance tcp nft; }
job_vrrp() { lead "elections: {vrrp: {id: 51, interface: d0, interval: 1s}}"; }
job_checks() { serve_files && lead "$SINGLE" "healthCheck: {type: http, address: $FAR, port: 8080}" && await 'grep GET./.HTTP requests'; }
job_exec() { lead "$SINGLE" "healthCheck: {type: exec, command: [touch, $PWD/checked]}" && await '[ -e checked ]'; }
job_webhook() { serve_files && lead "$SINGLE" '' "observers: {webhook: {url: 'http://$FAR:8080/'}}" && await 'grep POST requests'; }
job_acme() { # the ACME client has run when it reports that nothing listens at the CA's port
    start "agents: {acme: {acceptTerms: true, names: [a.example], directory: 'https://$FAR:1/', dns: {command: [touch]}}}"
    await 'kubevip status --state-dir state | grep "no connection to the CA"'
}
job_metrics() { start "observers: {metrics: {listen: '127.0.0.1:2112'}}" && await 'get 127.0.0.1:2112/metrics | grep kubevip_build_info'; }
job_web() { start "observers: {web: {listen: '127.0.0.1:2113'}}" && await 'get 127.0.0.1:2113/ | grep -i "<html"'; }
job_firewall() { start "agents: {port-filter: {open: {$VIP: [tcp/443]}}}" && await "nft list ruleset | grep $VIP"; }
job_apiserver() { kubevip manifest pod --vip $VIP | grep 'kind: Pod'; }
job_listen() { await "kubevip listen --interface d0 --seconds 2 $FAR | grep -F $(far ip -o link show d1 | grep -oP 'ether \K\S+')"; }
fail_over() { kubevip lab failover --fault term --rounds 1 --timing relaxed --timeout 60s; }
job_lab() { fail_over || fail_over; } # a machine that stalls may spoil a round

job_bgp() {
    far "$TESTS" -uc 'import socket
router = socket.create_server(("", 179))
while True: print(*router.accept()[0].recv(19)[18:])' >message &
    start "$SINGLE" "announcers: {bgp: {asn: 65001, peers: [{address: $FAR, asn: 65000}]}}" \
        "virtualIPs: [{name: web, address: 203.0.113.9, interface: lo, announce: [address, bgp]}]"
    await 'grep -x 1 message' # OPEN
}

ask_cloud() { # ANNOUNCER; a web server plays the API, and the job is done when it has a request
    serve_files
    start "$SINGLE" "announcers: {cloud: {$1, endpoint: 'http://$FAR:8080'}}" \
        "virtualIPs: [{name: web, address: $VIP, announce: [address, cloud]}]"
}

job_cloud() { echo dummy >token && ask_cloud "type: hetzner, tokenFile: $PWD/token" && await 'grep GET./servers requests'; }
job_aws() {
    export AWS_EC2_METADATA_DISABLED=true AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy
    ip route add default via $FAR
    ask_cloud 'type: aws, region: us-east-1'
    await 'grep POST requests'
}

job_etcd() {
    "$ETCD" --data-dir etcd --unsafe-no-fsync 2>etcd.log &
    lead "elections: {etcd: {endpoints: ['http://127.0.0.1:2379']}}"
}

job_dhcp() {
    far dnsmasq --no-daemon --conf-file=/dev/null --port=0 --no-ping --dhcp-leasefile="$PWD/leases" --dhcp-range=$VIP,$VIP &
    start "$SINGLE" 'sources: {dhcp: {addresses: [{name: web, hostName: web, interface: d0}]}}'
    holds
}

job_import() {
    printf 'vrrp_instance web {\n interface d0\n virtual_router_id 51\n virtual_ipaddress {\n %s\n }\n}\n' $VIP >keepalived.conf
    kubevip import keepalived.conf | grep "address: $VIP"
}

job_k8s() { serve_api && lead 'elections: {k8s: {}}'; }
job_cloud_provider() {
    serve_api
    ask_api configmaps --data '{"metadata": {"name": "kubevip"}, "data": {"cidr-global": "203.0.113.7/32"}}'
    ask_api services --data '{"metadata": {"name": "shop"}, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}}'
    start 'agents: {cloud-provider: {}}'
    await 'ask_api services/shop | grep 203.0.113.7'
}

job_starboard() { serve_api && start "agents: {starboard: {ranges: [$VIP/32]}}" && await "nft list ruleset | grep $VIP"; }
job_manager() {
    serve_api
    export vip_interface=d0 address=$VIP vip_arp=true cp_enable=true vip_leaderelection=true
    { kubevip manager --k8sConfigPath "$KUBECONFIG" --state-dir state || touch ended; } &
    holds
}

job_all() { # what kubevip is for
    serve_files
    start "$RAFT" "$ADDRESS" 'loadBalancers:' "- {name: tcp, type: tcp, port: 80, bindTo: [web], $BACKENDS}" \
        "- {name: http, type: http, port: 81, bindTo: [web], $BACKENDS}"
    await "far curl -sf -m 5 --noproxy '*' $VIP:80/file"
    await "far curl -sf -m 5 --noproxy '*' $VIP:81/file"
}
