apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: 'addon:coredns'}
rules:
- {apiGroups: ['', discovery.k8s.io], resources: [namespaces, services, endpointslices], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: 'addon:coredns'}
roleRef: {kind: ClusterRole, name: 'addon:coredns'}
subjects: [{kind: ServiceAccount, name: default, namespace: coredns}]
---
apiVersion: v1
kind: Service
metadata: {name: coredns}
spec:
  clusterIP: 10.96.0.10
  selector: {app: coredns}
  ports: [{port: 53, protocol: UDP}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: coredns}
spec:
  replicas: 2
  selector: {matchLabels: {app: coredns}}
  template:
    metadata: {labels: {app: coredns}}
    spec:
      dnsPolicy: Default
      containers:
      - name: coredns
        image: addons.test/coredns:1.8.4
        readinessProbe: {httpGet: {path: /ready, port: 8181}, periodSeconds: 3, timeoutSeconds: 10}
