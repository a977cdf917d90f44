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
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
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
  - create
- apiGroups:
  - ''
  resources:
  - secrets
  verbs:
  - get
  resourceNames:
  - kubevip-services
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
  - services
  verbs:
  - patch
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
  - configmaps
  verbs:
  - list
  - watch
  - get
  - patch
  resourceNames:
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
- apiGroups:
  - ''
  resources:
  - configmaps
  verbs:
  - create
- apiGroups:
  - ''
  resources:
  - nodes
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
    agents:
      k8s-group:
        secret: kube-system/kubevip-services
        file: /var/lib/kubevip/group.json
      cloud-provider:
        group: cloud-provider
      starboard: {}
    sources:
      k8s:
        mode: services
        onlyAllocated: true
        balance: kubevip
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
  name: plndr
  namespace: kube-system
  labels:
    app.kubernetes.io/name: kubevip
    app.kubernetes.io/instance: kubevip-services
data:
  cidr-global: 192.168.0.200/29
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
    spec:
      hostNetwork: true
      dnsPolicy: Default
      enableServiceLinks: false
      priorityClassName: system-node-critical
      tolerations:
      - operator: Exists
      terminationGracePeriodSeconds: 20
      containers:
      - name: kubevip
        image: kubevip:0.1.0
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
          periodSeconds: 3
          timeoutSeconds: 3
          failureThreshold: 40
        readinessProbe:
          exec:
            command:
            - kubevip
            - status
            - --ready
          periodSeconds: 60
          timeoutSeconds: 10
          failureThreshold: 2
        resources:
          requests:
            cpu: 50m
            memory: 64Mi
        volumeMounts:
        - name: state
          mountPath: /var/lib/kubevip
        - name: config
          mountPath: /etc/kubevip
          readOnly: true
      volumes:
      - name: state
        hostPath:
          path: /var/lib/kubevip-kube-svc
          type: DirectoryOrCreate
      - name: config
        configMap:
          name: kubevip-services
      serviceAccountName: kubevip-services
