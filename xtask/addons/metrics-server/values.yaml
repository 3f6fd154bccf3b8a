# Without --kubelet-insecure-tls, it verifies the kubelets' certificates.
image: {repository: addons.test/metrics-server, tag: v0.9.0}
podLabels: {k8s-app: metrics-server}
livenessProbe: {timeoutSeconds: 10, failureThreshold: 12}
readinessProbe: {timeoutSeconds: 10}
