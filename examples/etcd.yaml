# The nodes of a control plane that kubeadm set up: the etcd that is on each of them decides who holds the address.
# The file is the same on all nodes. It needs the extra `etcd` and the right to read the key below.
#
#   kubevip check etcd.yaml
#   kubevip run --config etcd.yaml --plugins etcd,arp,tcp
apiVersion: kubevip/v1
elections:
  etcd:
    endpoints: ["https://127.0.0.1:2379"]      # this node's own member; the others' may follow
    caFile: /etc/kubernetes/pki/etcd/ca.crt
    certFile: /etc/kubernetes/pki/apiserver-etcd-client.crt
    keyFile: /etc/kubernetes/pki/apiserver-etcd-client.key
virtualIPs:
- {name: web, address: 192.168.0.75}
