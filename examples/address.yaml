# One address that always has a holder, and nothing else: what listens on it is your own.
apiVersion: kubevip/v1
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
virtualIPs:
- {name: web, address: 192.168.0.75}
