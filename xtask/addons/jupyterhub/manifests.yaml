apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: 'jupyterhub'}
rules:
- {apiGroups: [''], resources: [pods, persistentvolumeclaims, events], verbs: [get, list, watch, create, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: 'jupyterhub'}
roleRef: {kind: Role, name: 'jupyterhub'}
subjects: [{kind: ServiceAccount, name: default, namespace: jupyterhub}]
---
apiVersion: v1
kind: Service
metadata: {name: hub}
spec:
  selector: {app: hub}
  ports: [{port: 8081}]
---
apiVersion: v1
kind: Service
metadata: {name: proxy-api}
spec:
  selector: {app: proxy}
  ports: [{port: 8001}]
---
apiVersion: v1
kind: Service
metadata: {name: proxy-public}
spec:
  selector: {app: proxy}
  ports: [{port: 80, targetPort: 8000}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: proxy}
spec:
  selector: {matchLabels: {app: proxy}}
  template:
    metadata: {labels: {app: proxy}}
    spec:
      containers:
      - name: proxy
        image: addons.test/configurable-http-proxy:5.1.0
        args: [--api-ip=0.0.0.0]
        env: [{name: CONFIGPROXY_AUTH_TOKEN, value: token-of-the-hub}]
        readinessProbe: {httpGet: {path: /_chp_healthz, port: 8000}, periodSeconds: 3, timeoutSeconds: 10}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: hub}
spec:
  selector: {matchLabels: {app: hub}}
  template:
    metadata: {labels: {app: hub}}
    spec:
      # The hub exits if the proxy starts late.
      initContainers:
      - {name: wait, image: 'addons.test/client:1', command: [sh, -c, 'until curl -sm 5 proxy-api:8001; do sleep 2; done']}
      containers:
      - name: hub
        image: addons.test/jupyterhub:5.5.0
        args: [jupyterhub, --config=/etc/jupyterhub.py]
        env: [{name: CONFIGPROXY_AUTH_TOKEN, value: token-of-the-hub}]
        readinessProbe: {httpGet: {path: /hub/health, port: 8081}, periodSeconds: 3, timeoutSeconds: 10}
