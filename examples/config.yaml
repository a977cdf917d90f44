# Three machines that elect a holder among themselves by raft, one address, two load balancers on it.
# The file is the same on all machines: each finds itself by its host name or its address.
#
#   kubevip check config.yaml        every problem, with its line
#   kubevip plan config.yaml         what this machine would do
#   kubevip run --config config.yaml
apiVersion: kubevip/v1
cluster: rack-7
elections:
  raft:
    members:
    - {name: n1, address: 192.168.0.70}
    - {name: n2, address: 192.168.0.71}
    - {name: n3, address: 192.168.0.72}
    # Each machine's keys are in /etc/kubevip/pki; `kubevip raft keys init --members n1,n2,n3` makes them.
# The virtual IPs of a group fail over together.
groups:
  api: {election: raft}
virtualIPs:
- {name: api4, address: 192.168.0.75, group: api}
- {name: api6, address: "2001:db8::75", group: api}
loadBalancers:
- name: kube-apiserver
  type: tcp
  port: 6443
  bindTo: [api4, api6]                          # or `all`: every address of every machine
  backends: [{members: raft, port: 6444}]       # the machines above
- name: the shop
  type: tcp
  port: 80
  bindTo: [api4]
  backends:
  - {address: 192.168.0.81, port: 8080}
  - {address: 192.168.0.82, port: 8080, weight: 2}
