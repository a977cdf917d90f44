apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
patches: {directory: /etc/cluster/patches}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
controlPlaneEndpoint: 192.168.0.75:6443
kubernetesVersion: v1.34.3
imageRepository: localhost/cluster
dns: {disabled: true} # kubeadm's Corefile needs a newer CoreDNS; see dns.yaml
etcd: {local: {imageTag: 3.4.16}}
controllerManager: &patient # on a busy machine they would lose their Leases, and exit
  extraArgs: [{name: leader-elect-lease-duration, value: 45s}, {name: leader-elect-renew-deadline, value: 40s}]
scheduler: *patient
networking: {podSubnet: 10.244.0.0/16}
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: "0%", nodefs.available: "0%", nodefs.inodesFree: "0%", imagefs.available: "0%"}
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
oomScoreAdj: 0
conntrack: {maxPerCore: 0} # a setting of the whole machine
