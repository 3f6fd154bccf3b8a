# shellcheck shell=bash
lookup() { kubectl exec client -- nslookup "$@"; }

setup() {
  if lookup -type=a kubernetes.default.svc.cluster.local; then
    echo 'names resolve without CoreDNS'
    return 1
  fi
  deploy
}

check() {
  available deployment/coredns
  backend "$ROUND"
  eventually prints "^$ROUND$" http "http://$ROUND:8080"
  eventually prints "$ROUND.coredns.svc" lookup "$(field "service/$ROUND" .spec.clusterIP)"
  kubectl expose pod "$ROUND" --name="$ROUND-headless" --cluster-ip=None
  eventually prints "$(field "pod/$ROUND" .status.podIP)" lookup -type=a "$ROUND-headless.coredns.svc.cluster.local"
}
