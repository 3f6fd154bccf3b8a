image: {repository: addons.test/coredns, tag: 1.8.4}
replicaCount: 2
service: {clusterIP: 10.96.0.10}
readinessProbe: {initialDelaySeconds: 1}
