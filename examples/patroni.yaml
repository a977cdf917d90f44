# PostgreSQL under Patroni: port 5000 leads to the primary, port 5001 to the replicas.
# Patroni's REST API on port 8008 says which is which.
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
virtualIPs:
- {name: db, address: 192.168.0.75}
loadBalancers:
- name: primary
  type: tcp
  port: 5000
  bindTo: [db]
  backends:
  - {address: 192.168.0.81, port: 5432}
  - {address: 192.168.0.82, port: 5432}
  - {address: 192.168.0.83, port: 5432}
  healthCheck:
    type: http
    port: 8008
    path: /primary
    expectHealthy: 1         # the replicas do not pass, which is no problem
    interval: 1s
    closeConnections: true   # clients of a former primary connect again, and get the new one
- name: replicas
  type: tcp
  port: 5001
  bindTo: [db]
  backends:
  - {address: 192.168.0.81, port: 5432}
  - {address: 192.168.0.82, port: 5432}
  - {address: 192.168.0.83, port: 5432}
  healthCheck: {type: http, port: 8008, path: /replica, expectHealthy: 2, interval: 1s, closeConnections: true}
  tcp: {balance: leastConnections}
