# A server that counts requests on a persistent volume. The count survives `kubectl delete pod counter-0`.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: counter
spec:
  selector:
    matchLabels: {app: counter}
  template:
    metadata:
      labels: {app: counter}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: counter
        image: localhost/hello:1
        env:
        - {name: VISITS, value: /data/visits}
        readinessProbe:
          tcpSocket: {port: 8080}
        volumeMounts:
        - {name: data, mountPath: /data}
  volumeClaimTemplates:
  - metadata:
      name: data
    spec:
      accessModes: [ReadWriteOnce]
      resources:
        requests: {storage: 10Mi}
