chart: metrics-server
# The e2e suite looks for it there.
namespace: kube-system
pods: [kube-system/metrics-server-]
flags: ['--disable=dns,load-balancer,metrics-api']
e2e: metrics-server-e2e
packages:
  debian: [stress]
images:
  metrics-server:v0.9.0:
    files: {/metrics-server: 'programs:metrics-server'}
    entrypoint: [/metrics-server]
  # consume-cpu is a program of Kubernetes' test images.
  e2e-test-images/resource-consumer:1.9:
    files:
      /consume-cpu/consume-cpu: programs:consume-cpu
      /usr/bin/stress: debian:usr/bin/stress
known:
- pattern: 'Failed to scrape node.*:10250: connect: connection refused'
  reason: The kubelet is a part of the killed member.
  phase: after
