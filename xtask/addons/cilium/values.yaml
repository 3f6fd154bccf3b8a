image: {override: 'addons.test/cilium:1'}
operator:
  image: {override: 'addons.test/cilium-operator:1'}
  replicas: 1
  # It exits when it loses its Lease, and its own host's member may be the killed one.
  extraArgs: [--leader-election-lease-duration=120s, --leader-election-renew-deadline=100s]
kubeProxyReplacement: true
k8sServiceHost: 127.0.0.1
k8sServicePort: 6444
ipam: {mode: kubernetes}
l2announcements: {enabled: true}
# These need Envoy.
l7Proxy: false
envoy: {enabled: false}
# The hosts share this machine's kernel, cgroups and PID 1. Keep the agents away from them.
cgroup:
  autoMount: {enabled: false}
socketLB: {hostNamespaceOnly: true}
sysctlfix: {enabled: false}
extraHostPathMounts:
- {name: bpf-sysctl, hostPath: /proc/sys/kernel/unprivileged_bpf_disabled, mountPath: /host/proc/sys/kernel/unprivileged_bpf_disabled, readOnly: true}
- {name: timer-sysctl, hostPath: /proc/sys/kernel/timer_migration, mountPath: /host/proc/sys/kernel/timer_migration, readOnly: true}
