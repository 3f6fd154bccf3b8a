apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: 'patroni'}
rules:
- {apiGroups: [''], resources: [pods, endpoints, services], verbs: [get, list, watch, create, update, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: 'patroni'}
roleRef: {kind: Role, name: 'patroni'}
subjects: [{kind: ServiceAccount, name: default, namespace: patroni}]
---
# Patroni writes this Service's Endpoints, which are also its leader lock.
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {ports: [{port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: replicas}
spec:
  selector: {app: patroni, role: replica}
  ports: [{port: 5432}]
---
apiVersion: v1
kind: Service
metadata: {name: patroni}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: patroni}
  ports: [{port: 8008}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: patroni}
spec:
  replicas: 3
  podManagementPolicy: Parallel
  serviceName: patroni
  volumeClaimTemplates:
  - metadata: {name: data}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  selector: {matchLabels: {app: patroni}}
  template:
    metadata: {labels: {app: patroni, cluster-name: db}}
    spec:
      securityContext: {runAsUser: 65534, runAsGroup: 65534, fsGroup: 65534}
      # One on each node, so that the killed member has one.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: patroni}}}
      containers:
      - name: patroni
        image: addons.test/patroni:4.1.6
        env:
        - {name: PATRONI_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: PATRONI_KUBERNETES_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        - {name: PATRONI_RESTAPI_CONNECT_ADDRESS, value: '$(PATRONI_KUBERNETES_POD_IP):8008'}
        - {name: PATRONI_POSTGRESQL_CONNECT_ADDRESS, value: '$(PATRONI_KUBERNETES_POD_IP):5432'}
        readinessProbe: {httpGet: {path: /readiness, port: 8008}, periodSeconds: 3, timeoutSeconds: 10}
        volumeMounts: [{name: data, mountPath: /data}]
