# An edit for each key of the configuration; test_edits.py makes them on a running node.
#
# A section begins with `base` and its own `start`. Its edits follow one another, at the path `at`. A step of a path is
# a key or an index; a path that begins with "/" begins at the top; null removes a key. In `a & b: [1, 2]` the edit is
# of a, which needs b. Edits that interrupt come last in their section. `$name` is a file that the test makes.
# With `stored`, the result depends on the node's stored state, so it is not compared with that of a new node.
# With `latent`, the edits have an effect only after a backend has failed, so no effect is expected.

base:
  apiVersion: kubevip/v1
  elections: {single: {}}
  groups: {web: {election: single}}
  announcers:
    address: {probes: 1, probeInterval: 20ms}
    bgp: {asn: 65000, watchdog: 60s, peers: [{name: main, address: 10.0.1.1, asn: internal}]}
  virtualIPs: [{name: web, address: 192.0.2.7, interface: e0, group: web, announce: [address, bgp]}]
  loadBalancers: [{name: shop, type: tcp, port: 80, bindTo: [web], backends: [{address: 10.0.1.3, port: 8080}]}]

shared:
- &relay
  connectTimeout: 20s
  tries: 2
  idleTimeout: 2h
  keepalive: 20s
  maxConnections: 5000
  balance: leastConnections
  backups: first
  backendLimit.connections: 100
  backendLimit.waiting: 10
  backendLimit.timeout: 9s
  slowStart: 5s
  clientAffinity: true
  proxyProtocolFrom: [198.51.100.0/24]
  sourceRanges: [10.9.0.0/24]
- &switching
  sourceAddress: 10.0.1.2
  closeBackupConnections: true
  singleBackend & closeBackupConnections: [true, null]
- &checked
  /loadBalancers.0.healthCheck: {type: tcp}
  /loadBalancers.0.backends.1: {address: 10.0.1.4, port: 8080, backup: true}
- &tls
  tls.certificates.0.certFile: $other
  tls.certificates.0.keyFile: $other2
  tls.clientCaFile: $ca
  tls.clientCertificate: optional
  tls.minVersion: "1.3"
  tls.automaticCertificates: true
  backendTls.serverName: backend.example
  backendTls.ciphers: DEFAULT
  backendTls.certFile: $other
  backendTls.keyFile: $other2
  backendTls.verify & backendTls.caFile: [false, null]
  backendTls.serverNameFromHost: true
  backendTls.serverNameFromHost & backendTls.ciphers: [false, HIGH]
  backendTls.caFile & backendTls.verify: [$ca, true]
- &api
  kubeconfig: $kubeconfig2
  context: second
  server: https://127.0.0.1:6444
  tlsServerName: api.example
- &pools {namespace: pools, configMaps: [pools], metallb: metallb-system}
- &class {loadBalancerClass: example.org/other, onlyClass: true}
- &starboard {<<: [*api, *pools], ranges: [198.51.100.0/24], keepRules: true, backend: nftables}
- &side
  /groups.side: {election: side}
  /virtualIPs.1: {name: side, address: 192.0.2.2, interface: e0, group: side, announce: [address]}

core:
- of: file
  at: ""
  edits:
    cluster: rack-7
    elections.other: {type: single}
    announcers.arp: {count: 2}
    proxies.http: {workers: 1}
    sources.more: {type: file, path: $more}
    agents.port-filter: {}
    observers.metrics: {}
    groups.side: {election: other}
    virtualIPs.1: {name: side, address: 192.0.2.2, interface: e0, group: side, announce: [address]}
    loadBalancers.1: {name: side, type: http, port: 81, bindTo: [web], backends: [{address: 10.0.1.3, port: 8080}]}
- of: loadBalancers
  at: loadBalancers.0
  start: &sided
    /groups.side: {election: single}
    /virtualIPs.1: {name: side, address: 192.0.2.2, interface: e0, group: side, announce: [address]}
  edits:
    name: renamed
    bindTo: [web, side]
    drain: 1h
    backends.0.weight: 2
    backends.0.backup: true
    backends.0.address: 10.0.1.4
    backends.0.port: 8081
    backends.0.url & backends.0.address & backends.0.port: ["http://10.0.1.3:8080", null, null]
    backends.0.check: false
    healthCheck.type & backends.0.check: [tcp, true]
    healthCheck.interval: 20s
    healthCheck.retryInterval: 10s
    healthCheck.downInterval: 30s
    healthCheck.timeout: 15s
    healthCheck.connectTimeout: 15s
    healthCheck.rise: 1
    healthCheck.fall: 2
    healthCheck.closeConnections: true
    healthCheck.expectHealthy: 1
    healthCheck.port: 8081
    healthCheck.send: "GET / HTTP/1.1\r\n\r\n"
    healthCheck.expect: "200"
    healthCheck.sendHex & healthCheck.send: ["47 20 2f 0d0a0d0a", null]
    healthCheck.expectHex & healthCheck.expect: ["6f6b", null]
    healthCheck.expectPattern & healthCheck.expectHex: [o+k, null]
    healthCheck.then.0.expect: ok
    healthCheck.then.0.expectHex & healthCheck.then.0.expect: ["6f6b", null]
    healthCheck.then.0.expectPattern & healthCheck.then.0.expectHex: [o+k, null]
    healthCheck.then.1.send: "\r\n"
    healthCheck.then.1.sendHex & healthCheck.then.1.send: ["0a", null]
    healthCheck.path & healthCheck.type & healthCheck.sendHex & healthCheck.then: [/healthz, http, null, null]
    healthCheck.status: 200
    healthCheck.method: OPTIONS
    healthCheck.host: backend.example
    healthCheck.caFile & healthCheck.type & healthCheck.port: [$ca, https, 8443]
    proxy: nft
    type & proxy: [http, null]
    port: 81
- of: loadBalancers
  at: loadBalancers.0
  start: {/elections.raft: {insecure: true, members: [{name: n1, address: 10.0.1.2}]}}
  edits:
    backends.0.members & backends.0.address & drain: [raft, null, 1h]
- of: loadBalancers
  at: loadBalancers.0
  start: {backends.0.check: false, healthCheck: {type: dns}}
  edits: {healthCheck.query: example.org, healthCheck.queryType: AAAA}
- of: loadBalancers
  at: loadBalancers.0
  start: {/sources.more: {type: file, path: $more}}
  edits: {backends.1.source: more}
- of: virtualIPs
  at: virtualIPs.0
  start: *sided
  edits:
    announce: [address, arp, bgp]
    interface: u0
    group: side
    address: 192.0.2.3
    name & /loadBalancers.0.bindTo: [renamed, [renamed]]
- of: groups
  at: groups.web
  start: {/elections.other: {type: single}}
  edits:
    healthCheck.type & healthCheck.port: [tcp, 8080]
    healthCheck.interval: 20s
    healthCheck.timeout: 15s
    healthCheck.rise: 1
    healthCheck.fall: 2
    healthCheck.expectHealthy: 1
    whenUnfit: withdraw
    prefer: [n1]
    failBack: 1m
    weight: 2
    election: other

proxies:
- of: proxy tcp options
  at: loadBalancers.0.tcp
  edits:
    <<: *relay
    proxyProtocol: v1
    routes.0.serverName & routes.0.backends & /loadBalancers.0.backends.1:
      [git.example, ["10.0.1.4:8080"], {address: 10.0.1.4, port: 8080}]
    routes.0.backends & /loadBalancers.0.backends.1: [["10.0.1.5:8080"], {address: 10.0.1.5, port: 8080}]
    routes.0.name: git
    routes.0.healthCheck: {type: tcp}
    routes.1.reject & routes.1.serverName: [true, "*"]
- of: proxy tcp options
  at: loadBalancers.0.tcp
  tls: true
  start: {tls.certificates: [{certFile: $shop}]}
  edits:
    tls.certificates.0.certFile: $other
    tls.certificates.0.keyFile: $other2
    tls.clientCaFile: $ca
    tls.clientCertificate: optional
    tls.minVersion: "1.3"
    tls.automaticCertificates: true
    tls.ciphers: ECDHE+AESGCM
    tls.alpn: [h2, http/1.1]
    tls.certificateDirectory: $folder
- {of: proxy tcp options, at: loadBalancers.0.tcp, latent: true, start: *checked, edits: *switching}
- {of: proxy tcp, at: proxies.tcp, edits: {workers: 2}}
- of: proxy http options
  at: loadBalancers.0.http
  start: {/loadBalancers.0.type: http}
  edits:
    <<: *relay
    headerTimeout: 20s
    requestTimeout: 2m
    responseTimeout: 2m
    halfClosedTimeout: 20s
    keepAbsoluteUrls: true
    maxHeaderBytes: 65536
    keepAliveTimeout: 3m
    reuseConnections: false
    cookieAffinity: server
    routes.0.backends: ["10.0.1.3:8080"]
    routes.0.host: shop.example
    routes.0.replacePrefix: /v2
    routes.0.path: /shop
    routes.0.sourceRanges: [10.9.0.0/24]
    routes.0.redirectToHttps & redirectToHttps: [false, true]
    redirectToHttps: false
    httpsPort: 8443
    acmeChallenges: true
    requestHeaders.set: {X-Site: shop}
    requestHeaders.remove: [X-Debug]
    responseHeaders.set: {X-Frame-Options: DENY}
    responseHeaders.remove: [Server]
    trustedProxies: [10.9.0.0/24]
    requestId: true
    accessLog.file: $log
    accessLog.format: json
    requestHeaders.add: {Via: shop}
    requestHeaders.clientAddress: [X-Real-IP]
    responseHeaders.add: {Via: shop}
    errorPages.0.status & errorPages.0.text: [503, away]
    errorPages.0.text: back soon
    errorPages.0.contentType: text/plain
    errorPages.0.file & errorPages.0.text: [$token, null]
    routes.0.name & routeOrder: [shop, written]
    routes.0.requestHeaders: {set: {A: b}, remove: [C], add: {D: e}}
    routes.0.responseHeaders: {set: {A: b}, remove: [C], add: {D: e}}
    routes.0.cookieAffinity: shop
    routes.0.clientAffinity: false
    routes.0.balance: roundRobin
    routes.0.reuseConnections: true
    routes.0.rewritePath.0.pattern & routes.0.rewritePath.0.to & routes.0.replacePrefix: [^/shop, /v3, null]
    routes.0.rewritePath.0.to: /v4
    routes.0.connectTimeout: 15s
    routes.0.responseTimeout: 3m
    routes.0.idleTimeout: 3h
    routes.0.healthCheck: {type: http, interval: 20s, timeout: 15s}
    routes.0.backendTls: {verify: false}
    routes.0.when.0.of & routes.0.when.0.is: [method, [GET]]
    routes.0.when.0.is: [GET, HEAD]
    routes.0.when.0.begins & routes.0.when.0.is: [[G], null]
    routes.0.when.0.ends & routes.0.when.0.begins: [[T], null]
    routes.0.when.0.contains & routes.0.when.0.ends: [[E], null]
    routes.0.when.0.matches & routes.0.when.0.contains: [[^G], null]
    routes.0.when.0.hasLabels & routes.0.when.0.matches: [[GET], null]
    routes.0.when.0.ignoreCase: true
    routes.0.when.0.negate & routes.0.when.0.hasLabels: [true, [POST]]
    routes.0.when.0.field & routes.0.when.0.of: [User-Agent, field]
    routes.1.answer.status & routes.1.path: [302, /old]
    routes.1.answer.text: moved
    routes.1.answer.contentType: text/html
    routes.1.answer.location: /new
    routes.1.answer.keepPath: true
    routes.1.answer.scheme & routes.1.answer.location & routes.1.answer.keepPath: [https, null, null]
- of: proxy http options
  at: loadBalancers.0.http
  start:
    /loadBalancers.0.type: http
    routes: [{path: /shop, backends: ["10.0.1.3:8080"]}, {path: /shop/cart, backends: ["10.0.1.3:8080"]}]
  edits: {routeOrder: written}
- of: proxy http options
  at: loadBalancers.0.http
  tls: true
  start:
    /loadBalancers.0.type: http
    /loadBalancers.0.backends: [{url: "https://10.0.1.3:8443"}]
    tls.certificates: [{certFile: $shop}]
    backendTls: {caFile: $ca, serverName: backend.example}
  edits: {<<: *tls, backendTls.serverName: alias.example, tls.ciphers: ECDHE+AESGCM, tls.certificateDirectory: $folder}
- of: proxy http options
  at: loadBalancers.0.http
  latent: true
  start: {<<: *checked, /loadBalancers.0.type: http}
  edits: *switching
- {of: proxy http, at: proxies.http, start: {/loadBalancers.0.type: http}, edits: {workers: 2}}
- of: proxy nft options
  at: loadBalancers.0.nft
  latent: true
  start: {<<: *checked, /loadBalancers.0.proxy: nft}
  edits: {<<: *switching, requireLocalSocket: false}
- of: proxy nft options
  at: loadBalancers.0.nft
  start: {/loadBalancers.0.proxy: nft}
  edits:
    balance: roundRobin
    clientAffinity: true
    masquerade: false
    sourceRanges: [10.9.0.0/24]
    direct & balance & /loadBalancers.0.backends.0.port: [true, null, 80]
- {of: proxy nft, at: proxies.nft, start: {/loadBalancers.0.proxy: nft}, edits: {flowtable: true}}

envoy:
- of: proxy envoy options
  at: loadBalancers.0.envoy
  tls: true
  start:
    /loadBalancers.0.type: http
    /loadBalancers.0.proxy: envoy
    /loadBalancers.0.backends: [{url: "https://10.0.1.3:8443"}]
    tls.certificates: [{certFile: $shop}]
    backendTls: {caFile: $ca, serverName: backend.example}
  edits:
    <<: *tls
    backendTls.serverName: alias.example
    connectTimeout: 20s
    tries: 2
    idleTimeout: 2h
    maxConnections: 5000
    balance: leastConnections
    maxHeaderBytes: 100000
    reuseConnections: false
    trustedProxies: [10.9.0.0/24]
    compression: true
    http3: true
- of: proxy envoy options
  at: loadBalancers.0.envoy
  start:  # its backend is another load balancer of Envoy, which speaks both versions of HTTP
    /loadBalancers:
    - {name: front, type: http, proxy: envoy, port: 80, bindTo: [web], backends: [{address: 10.0.1.3, port: 82}]}
    - {name: back, type: http, proxy: envoy, port: 82, bindTo: all, backends: [{address: 10.0.1.3, port: 8080}]}
  edits: {http2: true}
- of: proxy envoy
  at: proxies.envoy
  start: {/loadBalancers.0.type: http, /loadBalancers.0.proxy: envoy}
  edits: {workers: 2, program: $envoy}

announcers:
- of: announcer bgp options
  at: virtualIPs.0.announce.1.bgp
  start: {/virtualIPs.0.announce.1: {bgp: {}}}
  edits:
    communities: ["1:2"]
    localPreference: 7
    peers: [main]
    med: 5
    prepend: 1
    lastChoice: true
    also.0.communities: ["1:3"]
    also.0.localPreference: 8
    also.0.peers: [main]
    also.0.med: 6
    also.0.prepend: 2
    aggregationLength: 28  # `also` keeps the route to the address itself
    also.1.aggregationLength: 26
- of: announcer route
  at: announcers.route
  start: {/virtualIPs.0.announce: [address, route, bgp], watchdog: 60s}
  edits: {watchdog: 50s, clean: true, metric: 7, routeType: blackhole, protocol: 247, table: 199}
- of: announcer exec
  at: announcers.exec
  start: {/virtualIPs.0.announce: [exec, address, bgp], before: ["true"]}
  edits: {timeout: 20s, environment: {SITE: shop}, reserve: 4s, before: ["true", again], after: ["true"], privileged: true}
- of: announcer arp
  at: announcers.arp
  start: {/virtualIPs.0.announce: [address, arp, bgp], count: 3}
  edits: {count: 2, interval: 2s, refresh: 30s, onConflict: ignore, rate: 10000}
- of: announcer arp options
  at: virtualIPs.0.announce.1.arp
  start: {/virtualIPs.0.announce: [address, {arp: {}}, bgp]}
  edits: {alsoOn: ["*"]}
- of: announcer virtual-routes options
  at: virtualIPs.0.announce.1.virtual-routes
  start: {/virtualIPs.0.announce: [address, {virtual-routes: {routes: [{to: 198.51.100.0/24, interface: e0}]}}, bgp]}
  edits:
    routes.0.to: 198.51.100.0/25
    routes.0.via: 10.0.1.1
    routes.0.interface: null
    routes.0.source: 192.0.2.7
    routes.0.table: 100
    routes.0.metric: 7
    routes.1.type & routes.1.to: [blackhole, 203.0.113.0/24]
- of: announcer address
  at: announcers.address
  edits: {lifetime: 20s, renew: 4s, probes: 2, probeInterval: 30ms, linkCheck: false, tellClients: false, fence: "off"}
- of: announcer bgp
  at: announcers.bgp
  edits:
    communities: ["1:4"]
    watchdog: 50s
    labels: {rack: "7"}
    peers.0.nodes: [n1]
    peers.0.nodeSelector: {rack: "7"}
    peers.0.name: renamed
    peers.0.bfd.interval: 1s
    peers.0.bfd.receiveInterval: 3s
    peers.0.bfd.multiplier: 10
    peers.0.bfd.passive: true
    peers.0.bfd.minimumTtl: 2
    peers.0.nextHops: [10.0.1.3]
    peers.0.families: [ipv4, ipv6]
    peers.0.holdTime: 60s
    peers.0.gracefulRestart: 60s
    routerId: 10.0.1.4
    peers.0.routerId: 10.0.1.5
    peers.0.source: 10.0.1.3
    peers.0.interface: e0
    peers.0.ttlSecurity: true
    peers.0.multihop: 2
    peers.0.password: secret
    peers.0.passwordFile & peers.0.password: [$password, null]
    peers.0.port: 1179
    peers.0.passive: true
    asn: 65001
    peers.0.localAsn: 65002
    peers.0.asn: external
    peers.0.address: 10.0.1.99

elections:
- of: election anycast
  at: elections.anycast
  start: {/groups.web.election: anycast, /virtualIPs.0.interface: lo, lease: 60s}
  edits: {whenUnfit: withdraw, linger: 2s, lease: 50s}
- of: election raft
  at: elections.raft
  start: &raft {/groups.web.election: raft, insecure: true, timing: {heartbeat: 300ms, promise: 3s}, members: [{name: n1, address: 10.0.1.2}]}
  edits:
    timing.heartbeat: 200ms
    timing.promise: 4s
    standFirst: true
- of: election raft
  at: elections.raft
  stored: true  # a running cluster keeps its members; a new node would wait for n2 and n3
  start: *raft
  edits:
    members.1.name & members.1.address & members.2: [n2, 10.0.1.98, {name: n3, address: 10.0.1.97}]
    members.1.address: 10.0.1.99
    members.1.port: 10001
    members.1.witness: true
    port: 10002
    cluster: other
    pki & insecure: [$pki, null]
    insecure & pki: [true, null]
    groupFile & insecure & members: [$absent, null, null]
    join & groupFile & pki: [10.0.1.99, null, $pki]
    first: true
    address: 10.0.1.3
    maxVoters: 3
    roleFile: $absent
    manifest: $absent
    caKey & pki: [$key, null]
- of: election vrrp
  at: elections.vrrp
  start: {/groups.web.election: vrrp, id: 51, interface: e0, members: [{name: n1}]}
  edits:
    priority: 110
    startupDelay: 1s
    weight: 10
    members.0.priority: 120
    members.1.name: n2
    members.0.address & members.1.address: [10.0.1.2, 10.0.1.99]
    unicast: true
    interval: 2s
    checksum: rfc9568
    gateway: 10.0.1.1
    cluster: other
    version & checksum: [2, null]
    password: secret
    passwordFile & password: [$password, null]
    id: 52
    addresses: [192.0.2.7]
    peers & unicast: [[10.0.1.98], null]
    interface: auto
    routers.0.id & id & interface & addresses & peers: [53, null, null, null, null]
    routers.0.interface: e0
    routers.0.group: web
    routers.0.addresses: [192.0.2.7]
    routers.0.peers: [10.0.1.98]
- of: groups
  at: groups.web
  start:
    /elections.vrrp: {id: 54, interface: e0, priority: 200}
    election: vrrp
    healthCheck: {type: tcp, port: 8080, interval: 20s, timeout: 15s}
  edits: {healthCheck.weight: 10}
- of: election etcd
  at: elections.side
  start: {<<: *side, type: etcd, endpoints: ["https://127.0.0.1:2379"]}
  edits:
    endpoints: ["https://127.0.0.1:2380"]
    caFile: $ca
    certFile & keyFile: [$shop, $shop]
    keyFile & certFile: [$other, $other]
    username & passwordFile: [kubevip, $password]
    passwordFile: $token
    ttl: 6s
    prefix: /other
- of: election k8s
  at: elections.side
  start: {<<: *side, type: k8s, kubeconfig: $kubeconfig}
  edits:
    <<: *api
    lease: kube-system/other
    mayPatch: false
    leaseDuration: 9s
    renewDeadline: 4s
    retryPeriod: 2s
    controlPlane: true
    scope & lease: [named, null]
    leases: [kube-system/third]
    namespace: other

others:
- of: check tcp
  at: groups.web.healthCheck
  start: {type: tcp, port: 8080, interval: 20s, timeout: 15s}
  edits: {port: 8081, address: 10.0.1.3}
- of: check http
  at: groups.web.healthCheck
  start: {type: http, port: 8080, interval: 20s, timeout: 15s}
  edits: {port: 8081, address: 10.0.1.3, path: /healthz, host: backend.example, status: 200, tls & port: [true, 8443], caFile: $ca}
- of: check dns
  at: groups.web.healthCheck
  start: {type: dns, interval: 20s, timeout: 15s}
  edits: {port: 5353, address: 10.0.1.3, query: example.org, queryType: AAAA}
- of: check apiserver
  at: groups.web.healthCheck
  start: {type: apiserver, port: 8443, serverName: backend.example, caFile: $ca, interval: 20s, timeout: 15s}
  edits:
    address: 10.0.1.3
    port: 8444
    path: /livez
    serverName: alias.example
    caFile: $ca2
    certFile & keyFile: [$shop, $shop]
    keyFile & certFile: [$other, $other]
- of: check process
  at: groups.web.healthCheck
  start: {type: process, pidFile: $pid}
  edits: {immediate: false, name & pidFile: [bird, null], pidFile & name: [$pid, null]}
- of: check exec
  at: groups.web.healthCheck
  start: {type: exec, command: ["true"], interval: 20s, timeout: 15s}
  edits: {command: ["true", again], environment: {SITE: shop}, privileged: true}
- of: observer exec
  at: observers.exec
  start: {command: ["true"]}
  edits:
    command: ["true", again]
    onStarted: ["true"]
    onGained: ["true"]
    onLost: ["true"]
    onUnfit: ["true"]
    onFit: ["true"]
    onStopped: ["true"]
    arguments: keepalived
    calledAs: VI_1
    onMaster: ["true"]
    onBackup: ["true"]
    onFault: ["true"]
    whenLate: continue
    privileged: true
    groups: [web]
    timeout: 5s
    environment: {SITE: shop}
- {of: observer metrics, at: observers.metrics, start: {kubeVipNames: false}, edits: {listen: "127.0.0.1:2115", kubeVipNames: true}}
- {of: observer web, at: observers.web, start: {listen: "127.0.0.1:2113"}, edits: {listen: "127.0.0.1:2116", tokenFile: $token}}
- of: observer cluster
  at: observers.cluster
  start: {pki: $pki, members: [{name: n2, address: 10.0.1.98}]}
  edits:
    port: 10011
    pki: $pki2
    members.0.name: n3
    members.0.address: 10.0.1.99
    acceptApply: true
    caKey: $key
- of: observer webhook
  at: observers.webhook
  start: {url: "http://127.0.0.1:8080/"}
  edits: {url: "https://127.0.0.1:8443/", events: [lost], groups: [web], tokenFile: $token, caFile: $ca, timeout: 9s}
- of: agent acme
  at: agents.acme
  start: {group: web, acceptTerms: true, names: [shop.example], directory: "https://127.0.0.1:1/", dns: {command: ["true"]}}
  edits:
    names: [shop.example, blog.example]
    directory: https://127.0.0.1:2/
    caFile: $ca
    profile: short
    email: admin@shop.example
    externalAccount.keyId & externalAccount.hmacKeyFile: [first, $password]
    externalAccount.hmacKeyFile: $token
    dns.command: ["false"]
    dns.environment: {TOKEN: secret}
    dns.timeout: 9s
    dns.privileged: true
    group & /groups.other: [other, {election: single}]
- of: agent egress
  at: agents.egress
  start: {rules: [{address: 192.0.2.7, sources: [10.244.0.2]}]}
  edits:
    rules.0.address: 192.0.2.2
    rules.0.sources: [10.244.0.3]
    rules.0.ports: [tcp/443]
    rules.0.allowed: [198.51.100.0/24]
    rules.0.denied: [198.51.100.128/25]
    rules.0.internal: true
    cluster: [10.244.0.0/16]
- {of: agent port-filter, at: agents.port-filter, start: {open: {192.0.2.7: [tcp/80]}}, edits: {open: {192.0.2.7: [tcp/80, tcp/443]}, allowPing: true, beforeNat: [192.0.2.7], devices: {192.0.2.7: [e0]}, resetUnknown: [192.0.2.7]}}
- {of: source file, at: sources.more, start: {type: file, path: $more}, edits: {path: $more2}}
- of: source dhcp
  at: sources.dhcp
  start: {addresses: [{name: leased, hostName: shop, interface: e0, group: web}]}
  edits:
    addresses.0.name: renamed
    addresses.0.hostName: other
    addresses.0.identifyByName: true
    addresses.0.group: null
    addresses.0.interface: u0
    addresses.0.announce: [address]
    addresses.0.hardwareAddress: "02:00:00:00:00:07"

kubernetes:  # the API server is away: these edits show that the file's own addresses notice nothing
- {of: source cloud-provider, at: sources.cloud-provider, start: &login {kubeconfig: $kubeconfig}, edits: {<<: [*api, *pools, *class], entries: false, annotate: true}}
- {of: agent cloud-provider, at: agents.cloud-provider, start: *login, edits: {<<: [*api, *pools, *class], entries: false, annotate: true}}
- {of: source starboard, at: sources.starboard, start: *login, edits: *starboard}
- {of: agent starboard, at: agents.starboard, start: *login, edits: *starboard}
- of: agent dhcp
  at: agents.dhcp
  start: *login
  edits: {<<: [*api, *class], interface: e0, namespaces: [shop], trustAnnotations: true, maxLeases: 7}
- of: agent k8s-group
  at: agents.k8s-group
  start: {kubeconfig: $kubeconfig, file: $absent}
  edits: {<<: *api, secret: kube-system/other, file: $absent2}
- of: source manager
  at: sources.manager
  start: {kubeconfig: $kubeconfig}
  edits:
    <<: *api
    group: web
    leases: [kube-system/other]
    hostName.name: localhost
    hostName.families: ipv4
    hostName.interface: e0
    hostName.announce: [address]
    balance.port: 7443
    balance.backendPort: 7444
    services.namespaces: [shop]
    services.loadBalancerClass: example.org/other
    services.onlyClass: true
    services.lease: kube-system/third
    nodeLabels: true
    leftovers.retryPeriod: 3s
    leftovers.prefixes: [32]
    leftovers.ofServices: false
    leftovers.onLoopback: true
- of: source k8s
  at: sources.k8s
  start:  # the source makes the announcer bgp itself
    kubeconfig: $kubeconfig
    group: web
    /announcers.own: {type: bgp, asn: 65000, watchdog: 60s, peers: [{address: 10.0.1.1, asn: internal}]}
    /announcers.bgp: null
    /virtualIPs.0.announce: [address, own]
  edits:
    <<: [*api, *class]
    namespaces: [shop]
    prefixLengths.ipv4: 24
    prefixLengths.ipv6: 64
    followLocalPods: false
    writeHolder: true
    share.addresses: [192.0.2.200]
    share.group: web
    share.reservedPorts: [7443]
    balance & share: [kubevip, null]
    proxy: tcp
    addresses: [198.51.100.0/24]
    onlyAllocated: true
    pools.namespace: pools
    pools.configMaps: [pools]
    pools.metallb: metallb-system
    interface: e0
    announce: [address]
    bgp & announce: [{asn: 65000}, [address, bgp]]
    peerAnnotations: bgp.example.org
    endpoints: endpoints
    writeStatus: false
    mayPatch: false
    events: false
    onlyServicePorts: false
    egress: true
    clusterNetworks: [10.244.0.0/16]
    election & group: [single, null]
    formerLease: kube-system/former
    formerLocalLeases: true
    drainWhen: [cordoned]
    lastResort: false
    lease & election & formerLease & formerLocalLeases: [kube-system/other, null, null, null]
    leasePerService & lease & election & /elections.named: [true, null, named, {type: k8s, scope: named, kubeconfig: $kubeconfig}]
- of: source k8s
  at: sources.k8s
  start: {kubeconfig: $kubeconfig, election: single}
  edits: {resetUnknown: true, spread: true, group & election & spread: [web, null, null], mode & resetUnknown: [configmap, null], configMap: other}

clouds:  # no API answers, and `credentialsFile` keeps botocore from looking for an instance's role
- of: announcer hetzner
  at: announcers.hetzner
  start: {/virtualIPs.0.announce: [address, bgp, hetzner], tokenFile: $password, endpoint: "http://127.0.0.1:1"}
  edits: {tokenFile: $token, endpoint: "http://127.0.0.1:2", poll: 20s, standbyPoll: 40s}
- of: announcer aws
  at: announcers.aws
  start: {/virtualIPs.0.announce: [address, bgp, aws], region: eu-west-1, credentialsFile: $password, endpoint: "http://127.0.0.1:1"}
  edits: {region: eu-west-2, credentialsFile: $token, endpoint: "http://127.0.0.1:2", routeTables: [rtb-1], anchors: [10.0.9.0/24], poll: 20s, standbyPoll: 40s}
- of: announcer hoster
  at: announcers.hoster
  start: {/virtualIPs.0.announce: [address, bgp, hoster], isHere: ["true"], moveHere: ["true"]}
  edits: {isHere: ["true", again], moveHere: ["true", again], timeout: 20s, environment: {SITE: shop}, privileged: true, poll: 20s, standbyPoll: 40s, anchors: [10.0.9.0/24]}
- of: announcer probe
  at: announcers.probe
  start: {/virtualIPs.0.announce: [address, bgp, probe], port: 62500}
  edits: {port: 62501}
