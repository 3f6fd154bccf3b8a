# The workload of container-checks.sh.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: app}
spec:
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      containers:
        - name: app
          image: localhost/box:1
          # It flushes nothing of what it writes when it stops.
          command:
            - sh
            - -c
            - |
              cd /data
              farewell() {
                busybox head -c 8000000 /dev/urandom >farewell
                busybox md5sum <farewell >farewell.sum
                echo stop >>history
                exit
              }
              trap farewell TERM
              echo start >>history
              busybox sync -f history
              httpd -f -p 8080 &
              wait
          volumeMounts: [{name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        storageClassName: replicated
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 64Mi}}
---
apiVersion: v1
kind: Service
metadata: {name: app}
spec:
  type: NodePort
  selector: {app: app}
  ports: [{port: 8080, nodePort: 30080}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: everywhere}
spec:
  selector: {matchLabels: {app: everywhere}}
  template:
    metadata: {labels: {app: everywhere}}
    spec:
      containers:
        - name: idle
          image: localhost/box:1
          # It ignores SIGTERM, so it takes all the time that pods get.
          command: [sleep, "1000000"]
          # The CPU limit is above that of a member's container.
          resources:
            requests: {cpu: 10m}
            limits: {cpu: 2, memory: 32Mi}
          # It is ready once cluster DNS and the Service work from its node.
          readinessProbe:
            exec: {command: [wget, -qO, /dev/null, "http://app:8080/history"]}
            periodSeconds: 5
            timeoutSeconds: 10
        - name: csi
          image: localhost/box:1
          command: [sh, -c, "trap exit TERM; sleep 1000000 & wait"]
          securityContext: {privileged: true}
          volumeMounts: [{name: kubelet, mountPath: /kubelet, mountPropagation: Bidirectional}]
      volumes: [{name: kubelet, hostPath: {path: /var/lib/kubelet}}]
