# shellcheck shell=bash
# shellcheck source=/dev/null
source ../pod-network.sh

pod_network() {
  # Cilium attaches programs to this cgroup, which no process joins.
  deploy --set "cgroup.hostRoot=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET)/engenho-addons-cilium"
  available --namespace="$NAMESPACE" daemonset/cilium deployment/cilium-operator
}

setup() {
  kubectl apply --server-side --validate=false --filename - <<YAML
apiVersion: cilium.io/v2
kind: CiliumLoadBalancerIPPool
metadata: {name: lan}
spec: {blocks: [{start: 192.168.77.221, stop: 192.168.77.229}]}
---
apiVersion: cilium.io/v2alpha1
kind: CiliumL2AnnouncementPolicy
metadata: {name: lan}
spec: {loadBalancerIPs: true}
YAML
}

own_policy() {
  cat <<YAML
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: $ROUND}
spec:
  endpointSelector: {matchLabels: {run: $1}}
  egress:
  - toEndpoints: [{matchLabels: {run: $ROUND}}]
  - toEndpoints: [{matchLabels: {'k8s:io.kubernetes.pod.namespace': kube-system, 'k8s:k8s-app': kube-dns}}]
    toPorts: [{ports: [{port: '53', protocol: ANY}]}]
YAML
}

check() {
  available --namespace="$NAMESPACE" daemonset/cilium
  check_network CiliumIsUp
}
