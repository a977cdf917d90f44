apiVersion: v1
kind: ServiceAccount
metadata:
  name: kubevip-services
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: kubevip-services
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
rules:
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - create
  - get
  - list
  - watch
  - update
  - patch
  resourceNames:
  - plndr-svcs-lock
- apiGroups:
  - ''
  resources:
  - secrets
  verbs:
  - get
  - patch
  resourceNames:
  - kubevip-services
- apiGroups:
  - ''
  resources:
  - configmaps
  verbs:
  - list
  - watch
  resourceNames:
  - kubevip-pools
  - plndr
  - kubevip
- apiGroups:
  - ''
  resources:
  - configmaps
  verbs:
  - get
  - update
  resourceNames:
  - kubevip-reservations
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: kubevip-services
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: kubevip-services
subjects:
- kind: ServiceAccount
  name: kubevip-services
  namespace: kube-system
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: kubevip-services:kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
rules:
- apiGroups:
  - ''
  resources:
  - services
  verbs:
  - list
  - watch
- apiGroups:
  - ''
  resources:
  - services/status
  verbs:
  - patch
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
  - watch
- apiGroups:
  - ''
  resources:
  - nodes
  verbs:
  - get
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
- apiGroups:
  - ''
  resources:
  - nodes
  verbs:
  - list
  - watch
- apiGroups:
  - ''
  resources:
  - namespaces
  verbs:
  - list
  - watch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: kubevip-services:kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: kubevip-services:kube-system
subjects:
- kind: ServiceAccount
  name: kubevip-services
  namespace: kube-system
---
apiVersion: v1
kind: Secret
metadata:
  name: kubevip-services
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kubevip-services
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
data:
  config.yaml: |
    apiVersion: kubevip/v1
    elections:
      raft:
        groupFile: /var/lib/kubevip/group.json
        port: 10001
        timing: default
    agents:
      k8s-group:
        secret: kube-system/kubevip-services
        file: /var/lib/kubevip/group.json
      cloud-provider:
        group: cloud-provider
        entries: false
    sources:
      k8s:
        mode: services
        onlyAllocated: true
        pools: {}
        onlyServicePorts: true
        election: raft
        formerLease: kube-system/plndr-svcs-lock
        drainWhen:
        - cordoned
        - excluded
        lastResort: false
    groups:
      cloud-provider:
        election: raft
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kubevip-reservations
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kubevip-pools
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
data:
  cidr-default: 192.168.0.200/29
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: kubevip-services
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: kubevip
      app.kubernetes.io/instance: kubevip-services
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kubevip
        app.kubernetes.io/instance: kubevip-services
      annotations:
        kubevip.io/config-digest: 2bffd328
    spec:
      nodeSelector:
        kubernetes.io/os: linux
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: false
      priorityClassName: system-node-critical
      tolerations:
      - operator: Exists
      terminationGracePeriodSeconds: 20
      containers:
      - name: kubevip
        image: kubevip.invalid/kubevip:0.7.0
        args:
        - run
        env:
        - name: NODE_NAME
          valueFrom:
            fieldRef:
              fieldPath: spec.nodeName
        - name: KUBEVIP_STATE_DIR
          value: /var/lib/kubevip
        - name: KUBEVIP_INSTANCE
          value: kube-svc
        - name: KUBEVIP_MANIFEST_NAMESPACE
          value: kube-system
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        securityContext:
          runAsUser: 0
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
            add:
            - NET_ADMIN
            - NET_RAW
            - NET_BIND_SERVICE
          seccompProfile:
            type: RuntimeDefault
          seLinuxOptions:
            type: spc_t
        startupProbe:
          exec:
            command:
            - kubevip
            - status
            - --ready
          periodSeconds: 2
          timeoutSeconds: 10
          failureThreshold: 1000000
        readinessProbe:
          exec:
            command:
            - kubevip
            - status
            - --ready
          periodSeconds: 10
          timeoutSeconds: 10
          failureThreshold: 3
        resources:
          requests:
            cpu: 250m
            memory: 128Mi
        volumeMounts:
        - name: state
          mountPath: /var/lib/kubevip
        - name: config
          mountPath: /etc/kubevip/config.yaml
          readOnly: true
          subPath: config.yaml
      volumes:
      - name: state
        hostPath:
          path: /var/lib/kubevip-kube-svc
          type: DirectoryOrCreate
      - name: config
        configMap:
          name: kubevip-services
      serviceAccountName: kubevip-services
