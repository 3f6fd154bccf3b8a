# shellcheck shell=bash
# shellcheck source=/dev/null
source ../pod-network.sh

pod_network() {
  deploy
  available --namespace="$NAMESPACE" daemonset/calico-node
}

setup() { :; }

own_policy() {
  cat <<YAML
apiVersion: crd.projectcalico.org/v1
kind: NetworkPolicy
metadata: {name: $ROUND}
spec:
  selector: run == '$1'
  types: [Egress]
  egress:
  - {action: Allow, destination: {selector: run == '$ROUND'}}
  - action: Allow
    protocol: UDP
    destination: {namespaceSelector: projectcalico.org/name == 'kube-system', selector: k8s-app == 'kube-dns', ports: [53]}
YAML
}

check() {
  available --namespace="$NAMESPACE" daemonset/calico-node
  check_network CalicoIsUp
  # The built-in load balancer gives a port of the nodes to one Service at a time.
  kubectl patch service "$ROUND" --patch '{"spec": {"type": "ClusterIP"}}'
}
