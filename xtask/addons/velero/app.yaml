apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: default}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: sized}
spec: {storageClassName: sized, accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Secret
metadata: {name: app}
stringData: {word: sesame}
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec: {selector: {app: app}, ports: [{port: 8080}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      securityContext: {runAsUser: 1000, fsGroup: 2000}
      containers:
      - name: main
        image: addons.test/client:1
        envFrom: [{secretRef: {name: app}}]
        volumeMounts: [{name: default, mountPath: /default}, {name: sized, mountPath: /sized}]
      volumes:
      - {name: default, persistentVolumeClaim: {claimName: default}}
      - {name: sized, persistentVolumeClaim: {claimName: sized}}
