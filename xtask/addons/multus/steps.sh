# shellcheck shell=bash
setup() {
  local pod
  deploy
  available --namespace="$NAMESPACE" daemonset/kube-multus-ds
  for pod in $(kubectl get pods --namespace="$NAMESPACE" --selector=app=multus -o name); do
    eventually prints 'multus config file is created' kubectl logs --namespace="$NAMESPACE" "$pod"
    kubectl exec --namespace="$NAMESPACE" "$pod" -- cp -r /plugins/. /host/opt/cni/bin
  done
}

# attached NODE ADDRESS: starts the pod ROUND-NODE with a host port, on a macvlan network that has only this address.
attached() {
  kubectl create --validate=false --filename - <<EOF
apiVersion: k8s.cni.cncf.io/v1
kind: NetworkAttachmentDefinition
metadata: {name: $ROUND-$1}
spec:
  config: >
    {"cniVersion": "0.4.0", "name": "lan", "type": "macvlan",
    "ipam": {"type": "host-local", "subnet": "192.0.2.0/24", "rangeStart": "$2", "rangeEnd": "$2"}}
---
apiVersion: v1
kind: Pod
metadata:
  name: $ROUND-$1
  labels: {round: $ROUND}
  annotations: {k8s.v1.cni.cncf.io/networks: $ROUND-$1}
spec:
  nodeName: $1
  containers: [{name: main, image: 'addons.test/client:1', ports: [{containerPort: 8080, hostPort: 18080}]}]
EOF
  await --for=condition=Ready "pod/$ROUND-$1"
}

check() {
  local nodes at pod
  read -ra nodes <<<"$(field nodes '.items[*].metadata.name')"
  # The new pods get their addresses only if the deletion of the old ones has reached the IPAM plugin.
  kubectl delete pods --selector=round
  for at in "${!nodes[@]}"; do
    pod=$ROUND-${nodes[at]}
    attached "${nodes[at]}" "192.0.2.1$at"
    prints "\"eth0\".*\"net1\".*\"192.0.2.1$at\"" field "pod/$pod" '.metadata.annotations.k8s\.v1\.cni\.cncf\.io/network-status'
    eventually prints "^$pod$" kubectl exec "$ROUND-${nodes[0]}" -- curl -sS --max-time 10 --interface net1 "192.0.2.1$at:8080"
    eventually prints "^$pod$" http "$(field "pod/$pod" .status.podIP):8080"
    eventually prints "^$pod$" curl -sS --max-time 10 "$(field "pod/$pod" .status.hostIP):18080"
  done
}
