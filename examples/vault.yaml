# Vault: all requests go to the active node, which alone answers its health check with 200.
# Standby nodes answer 429, sealed ones 503.
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
virtualIPs:
- {name: vault, address: 192.168.0.75}
loadBalancers:
- name: vault
  type: http
  port: 8200
  bindTo: [vault]
  backends:
  - {url: "https://192.168.0.81:8200"}
  - {url: "https://192.168.0.82:8200"}
  - {url: "https://192.168.0.83:8200"}
  healthCheck: {type: https, path: /v1/sys/health, status: 200, caFile: /etc/kubevip/ca.pem, interval: 1s}
  http:
    tls: {certificates: [{certFile: /etc/kubevip/vault.example.org.pem}]}
    backendTls: {caFile: /etc/kubevip/ca.pem, serverName: vault.example.org}
    sourceRanges: [192.168.0.0/16]
