# Three web servers behind a Service, which is also on port 30080 of every node.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 3
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      # The example does not handle SIGTERM.
      terminationGracePeriodSeconds: 1
      containers:
      - name: web
        image: localhost/hello:1
        readinessProbe:
          httpGet: {port: 8080}
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  type: NodePort
  selector: {app: web}
  ports:
  - {port: 80, targetPort: 8080, nodePort: 30080}
