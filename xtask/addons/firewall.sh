# shellcheck shell=bash
# Steps that the host firewalls share. steps.sh defines `start_firewall NODE`, `stop_firewall NODE` and `RELOAD`.
cluster=${STATE%/state/*}
nodes=(n1 n2 n3)

# init_of NODE: prints the process that holds the host's namespaces.
init_of() { pgrep --oldest --full " init $1 $cluster "; }

# on NODE SCRIPT: runs a script in the host's namespaces.
on() {
  local pid
  pid=$(init_of "$1") && nsenter --target="$pid" --net --mount --uts --ipc sh -ec "$2"
}

address_of() { field "node/$1" '.status.addresses[?(@.type=="InternalIP")].address'; }
fetch() { curl --silent --show-error --fail --max-time 5 "$@"; }

# follow_advice NODE: runs the commands that `engenho doctor` prints for the firewall.
follow_advice() {
  local report commands
  report=$(on "$1" "$cluster/engenho doctor --data-dir $cluster/$1 -o json")
  commands=$(jq -r '.checks[] | select(.name == "firewall") | .found + .advice | capture("run `(?<it>[^`]+)`").it' <<<"$report")
  echo "$1: $commands"
  on "$1" "$commands"
}

setup() {
  local node
  for node in "${nodes[@]}"; do
    backend "$node" --overrides="{\"spec\": {\"nodeName\": \"$node\"}}"
  done
  kubectl expose pod n2 --name=balanced --type=LoadBalancer --port=8081 --target-port=8080
  kubectl create ingress web --class=engenho --rule='web.test/*=n2:8080'
  for node in "${nodes[@]}"; do
    eventually prints '^n2$' fetch --header 'Host: web.test' "http://$(address_of "$node")"
  done
  for node in "${nodes[@]}"; do
    local address
    address=$(address_of "$node")
    # The packages appear only on this host, and nothing is installed.
    on "$node" "mkdir -p /mnt/$NAME/lib && cp -a $DEBIAN_ROOT/lib/. /mnt/$NAME/lib && cp -an $DEBIAN_ROOT/etc/. /etc
      mount -t overlay overlay -o lowerdir=/mnt/$NAME:$DEBIAN_ROOT/usr:/usr /usr"
    start_firewall "$node"
    if fetch --header 'Host: web.test' "http://$address"; then
      echo "the firewall of $node filters nothing"
      return 1
    fi
    follow_advice "$node"
  done
}

from_pod() { kubectl exec "$1" -- curl --silent --show-error --fail --max-time 5 "${@:2}"; }

traffic_flows() {
  local node other address port
  port=$(field service/balanced '.spec.ports[0].nodePort')
  for node in "${nodes[@]}"; do
    address=$(address_of "$node")
    for other in "${nodes[@]}"; do
      eventually prints "^$other$" from_pod "$node" "http://$(field "pod/$other" .status.podIP):8080"
      eventually prints "^$other$" from_pod "$node" "http://$other.$NAME.svc:8080"
    done
    eventually prints '^ok$' from_pod "$node" --insecure https://kubernetes.default/livez
    eventually prints '^n2$' from_pod "$node" --header 'Host: web.test' "http://$address"
    eventually prints '^n2$' on "$node" "curl --silent --max-time 5 http://$(field service/n2 .spec.clusterIP):8080"
    eventually prints '^n2$' fetch "http://$address:$port"
    eventually prints '^n2$' fetch "http://$address:8081"
    eventually prints '^n2$' fetch --header 'Host: web.test' "http://$address"
  done
}

check() {
  local node
  traffic_flows
  for node in "${nodes[@]}"; do on "$node" "$RELOAD"; done
  traffic_flows
  eventually prints '^$' kubectl get nodes -o 'jsonpath={.items[*].status.conditions[?(@.type=="HostProblem")].message}'
}

teardown() {
  local node
  for node in "${nodes[@]}"; do
    stop_firewall "$node"
    on "$node" 'umount --lazy /usr'
  done
}
