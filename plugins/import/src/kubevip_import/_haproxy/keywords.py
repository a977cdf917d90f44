"""The keywords of HAProxy 1.8 to 3.4, by which `kubevip import` tells a feature that kubevip lacks from a typo."""

_TEXT = """
.alert .diag .elif .else .endif .if .notice .warning 51degrees-allow-unmatched 51degrees-cache-size 51degrees-data-file
51degrees-difference 51degrees-drift 51degrees-property-name-list 51degrees-property-separator
51degrees-use-performance-graph 51degrees-use-predictive-graph abortonclose accept-invalid-http-request
accept-invalid-http-response accept-netscaler-cip accept-proxy accept-unsafe-violations-in-http-request
accept-unsafe-violations-in-http-response acl acme allbackups anonkey appsession assume-rfc6587-ntf backend backlog
balance be-unpublished bind bind-process block busy-polling ca-base ca-ignore-err ca-sign-file ca-sign-pass
ca-verify-file cache capture checkcache chroot client client-fin client-hs cliexp clitcpka clitcpka-cnt clitcpka-idle
clitcpka-intvl clitimeout close-spread-time cluster-secret compression connect contimeout contstats cpu-affinity cpu-map
cpu-policy cpu-set crt-base crt-ignore-err crt-list crt-store daemon debug declare default default-crt default-path
default-server default_backend defaults defer-accept description deviceatlas-cache-size deviceatlas-json-file
deviceatlas-log-level deviceatlas-properties-cookie deviceatlas-property-separator deviceatlas-separator
disable-h2-upgrade dispatch dns-accept-family dont-parse-log dontlog-normal dontlognull dynamic-cookie-key ecdhe ech
email-alert error-log-format errorfile errorfiles errorloc errorloc302 errorloc303 expose-deprecated-directives
expose-experimental-directives expose-fd external-check fcgi-app fd-hard-limit filter filter-sequence force-be-switch
force-cfg-parser-pause force-persist forceclose forwarded forwardfor frontend fullconn generate-certificates gid global
grace group guid-prefix h1-accept-payload-with-any-method h1-case-adjust h1-case-adjust-bogus-client
h1-case-adjust-bogus-server h1-case-adjust-file h1-do-not-close-on-insecure-transfer-encoding
h2-workaround-bogus-websocket-clients hard-stop-after harden hash-balance-factor hash-preserve-affinity hash-type
http-after-response http-buffer-request http-check http-drop-request-trailers http-drop-response-trailers http-err-codes
http-error http-errors http-fail-codes http-ignore-probes http-keep-alive http-no-delay http-pretend-keepalive
http-request http-response http-restrict-req-hdr-names http-reuse http-send-name-header http-server-close http-tunnel
http-use-htx http-use-proxy-header http_proxy httpchk httpclient httpclose httplog httpslog idle-close-on-response
ignore-persist independant-streams independent-streams insecure-fork-wanted insecure-setuid-wanted issuers-chain-path
jwt key-base label ldap-check level limited-quic listen load-server-state-from-file localpeer log log-format
log-format-sd log-forward log-health-checks log-profile log-send-hostname log-separate-errors log-steps log-tag logasap
lua-load lua-load-per-thread lua-prepend-path mailers master-worker max-keep-alive-queue max-session-srv-conns
max-spread-checks max-threads-per-group maxcompcpuusage maxcomprate maxconnrate maxpipes maxsessrate maxsslconn
maxsslrate maxzlibmem mode monitor monitor-net monitor-uri mss mworker-max-reloads mysql-check name namespace_list
nbconn nbproc nbthread nice no no-alpn no-ca-names no-memory-trimming no-quic no-strict-sni node noepoll noevports
nogetaddrinfo nokqueue noktls nolinger nopoll noreuseport nosplice numa-cpu-mapping ocsp-update option originalto peers
persist pgsql-check pidfile pp2-never-send-local prealloc-fd prefer-client-ciphers prefer-last-server presetenv process
profiling program queue quic-force-retry quic-initial quic-socket quick-exit quiet rate-limit redirect redis-check
redisp redispatch reqadd reqallow reqdel reqdeny reqiallow reqidel reqideny reqipass reqirep reqisetbe reqitarpit
reqpass reqrep reqsetbe reqtarpit resetenv retries retry-on ring rspadd rspdel rspdeny rspidel rspideny rspirep rsprep
server server-fin server-state-base server-state-file server-state-file-name server-template set-dumpable set-var
set-var-fmt setcap setenv severity-output shards shm-stats-file shm-stats-file-max-objects smtpchk socket-stats
splice-auto splice-request splice-response spop-check spread-checks srvexp srvtcpka srvtcpka-cnt srvtcpka-idle
srvtcpka-intvl srvtimeout ssl-default-bind-ciphers ssl-default-bind-ciphersuites ssl-default-bind-client-sigalgs
ssl-default-bind-curves ssl-default-bind-options ssl-default-bind-sigalgs ssl-default-server-ciphers
ssl-default-server-ciphersuites ssl-default-server-client-sigalgs ssl-default-server-curves ssl-default-server-options
ssl-default-server-sigalgs ssl-dh-param-file ssl-engine ssl-f-use ssl-hello-chk ssl-load-extra-del-ext
ssl-load-extra-files ssl-mode-async ssl-passphrase-cmd ssl-propquery ssl-provider ssl-provider-path ssl-security-level
ssl-server-verify ssl-skip-self-issued-ca stats stats-file stick-table stress-level strict-limits strict-sni tarpit
tcp-check tcp-request tcp-response tcp-smart-accept tcp-smart-connect tcp-ss tcpka tcplog thread thread-group
thread-groups thread-hard-limit timeout tls-ticket-keys trace traces transparent tune tunnel uid ulimit-n
unique-id-format unique-id-header unix-bind unsetenv use-fcgi-app use-server use-small-buffers use_backend user userlist
v4v6 v6only warn-blocked-traffic-after wurfl-cache-size wurfl-data-file wurfl-engine-mode wurfl-information-list
wurfl-information-list-separator wurfl-patch-file wurfl-useragent-priority zero-warning
"""

_SERVER_FLAGS = """
agent-check allow-0rtt backup check check-reuse-pool check-send-proxy check-sni-auto check-ssl check-via-socks4 disabled
enabled force-sslv3 force-tlsv10 force-tlsv11 force-tlsv12 force-tlsv13 no-agent-check no-backup no-check
no-check-reuse-pool no-check-send-proxy no-check-sni-auto no-check-ssl no-renegotiate no-send-proxy no-send-proxy-v2
no-send-proxy-v2-ssl no-send-proxy-v2-ssl-cn no-sni-auto no-ssl no-ssl-reuse no-sslv3 no-tfo no-tls-tickets no-tlsv10
no-tlsv11 no-tlsv12 no-tlsv13 non-stick renegotiate send-proxy send-proxy-v2 send-proxy-v2-ssl send-proxy-v2-ssl-cn
sni-auto ssl ssl-reuse stick strict-maxconn tfo tls-tickets
"""
_SERVER_OPTIONS_WITH_ARGUMENT = """
addr agent-addr agent-inter agent-port agent-send alpn ca-file cc check-alpn check-pool-conn-name check-proto check-sni
ciphers ciphersuites client-sigalgs cookie crl-file crt curves downinter error-limit fall fastinter guid hash-key
healthcheck id idle-ping init-addr init-state inter interface ktls log-bufsize log-proto max-reuse maxconn maxqueue
minconn namespace npn observe on-error on-marked-down on-marked-up pool-conn-name pool-low-conn pool-max-conn
pool-purge-delay port proto proxy-v2-options quic-cc-algo redir resolve-net resolve-opts resolve-prefer resolvers rise
set-proxy-v2-tlv-fmt shard sigalgs slowstart sni socks4 source ssl-max-ver ssl-min-ver tcp-md5sig tcp-ut track usesrc
verify verifyhost weight ws
"""

#: The number of arguments of each option of `server`.
SERVER_ARGUMENTS = dict.fromkeys(_SERVER_FLAGS.split(), 0) | dict.fromkeys(_SERVER_OPTIONS_WITH_ARGUMENT.split(), 1)

#: The directives, the words after `option` and `timeout`, and the options of `bind` and `server`.
KEYWORDS = frozenset((*_TEXT.split(), *SERVER_ARGUMENTS))
