# shellcheck shell=bash
# Steps run outside the cluster on the hosts' subnet, so kube-vip must answer the ARP request.
from_outside() { curl -sS --max-time 10 "http://$1:8080"; }

check() {
  local -A addresses=([before]=192.168.77.211 [after]=192.168.77.212)
  local address=${addresses[$ROUND]}
  available daemonset/kube-vip
  eventually prints '^ok$' kubectl --server=https://192.168.77.210:6444 get --raw=/readyz
  backend "$ROUND"
  kubectl annotate service "$ROUND" "kube-vip.io/loadbalancerIPs=$address"
  kubectl patch service "$ROUND" --patch '{"spec": {"type": "LoadBalancer"}}'
  await "service/$ROUND" --for="jsonpath={.status.loadBalancer.ingress[0].ip}=$address"
  eventually prints "^$ROUND$" from_outside "$address"
  eventually prints '^before$' from_outside "${addresses[before]}"
  # kube-vip adds its addresses to the hosts' interfaces. No member may adopt one, not even the restarted one.
  prints '^(192.168.77.1[123] ?){3}$' field nodes ".items[*].status.addresses[?(@.type=='InternalIP')].address"
}
