# shellcheck shell=bash
# The checks that every network plugin must pass. Its steps.sh defines `own_policy POD`, which is `policy` in the plugin's own kind.

# from POD HOST
from() { kubectl exec "$1" -- curl -sS --max-time 5 "$2:8080"; }

# is_blocked POD HOST
is_blocked() { [[ $(from "$@" 2>&1) == *'Connection timed out'* ]]; }

# policy POD: prints a policy that lets the pod reach only the pod ROUND and the DNS pods.
policy() {
  cat <<YAML
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: $ROUND}
spec:
  podSelector: {matchLabels: {run: $1}}
  policyTypes: [Egress]
  egress:
  - to: [{podSelector: {matchLabels: {run: $ROUND}}}]
  - to:
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: kube-system}}
      podSelector: {matchLabels: {k8s-app: kube-dns}}
    ports: [{port: 53, protocol: UDP}, {port: 53, protocol: TCP}]
YAML
}

# check_network REASON: the reason is the one that the plugin gives in the condition NetworkUnavailable.
check_network() {
  local nodes node pod address='.status.loadBalancer.ingress[0].ip'
  eventually prints '^$' field nodes '.items[*].spec.taints'
  eventually prints "^($1 ?){3}$" field nodes ".items[*].status.conditions[?(@.type=='NetworkUnavailable')].reason"
  backend "$ROUND"
  read -ra nodes <<<"$(field nodes '.items[*].metadata.name')"
  for node in "${nodes[@]}"; do
    backend "$ROUND-$node" --overrides="{\"spec\": {\"nodeName\": \"$node\"}}"
    eventually prints "^$ROUND$" from "$ROUND-$node" "$ROUND"
    eventually prints "^$ROUND-$node$" from client "$ROUND-$node"
  done
  eventually prints '^ok$' http --insecure https://kubernetes.default/readyz

  kubectl create ingress "$ROUND" --class=engenho --rule="$ROUND.example.test/*=$ROUND:8080"
  eventually prints . field "ingress/$ROUND" "$address"
  eventually prints "^$ROUND$" curl -sS --max-time 10 -H "Host: $ROUND.example.test" "$(field "ingress/$ROUND" "$address")"

  kubectl patch service "$ROUND" --patch '{"spec": {"type": "LoadBalancer"}}'
  eventually prints . field "service/$ROUND" "$address"
  eventually prints "^$ROUND$" curl -sS --max-time 10 "$(field "service/$ROUND" "$address"):8080"

  policy "$ROUND-${nodes[0]}" | kubectl create --validate=false --filename -
  own_policy "$ROUND-${nodes[1]}" | kubectl create --validate=false --filename -
  for pod in "$ROUND-${nodes[0]}" "$ROUND-${nodes[1]}"; do
    eventually is_blocked "$pod" "$(field pod/client .status.podIP)"
    eventually prints "^$ROUND$" from "$pod" "$ROUND"
  done
}
