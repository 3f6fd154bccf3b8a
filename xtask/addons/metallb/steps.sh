# shellcheck shell=bash
# announce NAME ADDRESS
announce() {
  kubectl apply --server-side --validate=false --filename - <<YAML
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {name: $1}
spec: {addresses: [$2/32]}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {name: $1}
spec: {ipAddressPools: [$1]}
YAML
}

# Steps run outside the cluster on the hosts' subnet, so a speaker must answer the ARP request.
from_outside() { timeout 10 busybox wget -Y off -qO- "http://$1:8080"; }

check() {
  local -A addresses=([before]=192.168.77.201 [after]=192.168.77.202)
  local address=${addresses[$ROUND]}
  available deployment/metallb-controller daemonset/metallb-speaker
  eventually announce "$ROUND" "$address"
  backend "$ROUND"
  kubectl patch service "$ROUND" --patch '{"spec": {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}}'
  await "service/$ROUND" --for="jsonpath={.status.loadBalancer.ingress[0].ip}=$address"
  eventually prints "^$ROUND$" from_outside "$address"
  eventually prints '^before$' from_outside "${addresses[before]}"
  eventually prints "^$(field "pod/$ROUND" .spec.nodeName)$" field servicel2statuses ".items[?(@.status.serviceName=='$ROUND')].status.node"
}
