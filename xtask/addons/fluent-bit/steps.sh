# shellcheck shell=bash
# The talkers run on the founding member, which leads and is killed.
node() { field nodes '.items[0].metadata.name'; }
talker() { backend "$1" --labels="run=$1,team=blue" --overrides="{\"spec\": {\"nodeName\": \"$(node)\"}}"; }

# say POD WORD FIRST LAST: logs numbered lines of about 1,000 bytes.
say() {
  kubectl exec "$1" -- sh -c "seq $3 $4 | awk '{ printf \"$2-%d %1000s\n\", \$1, \".\" }' >/proc/1/fd/1"
}

# shipper SCRIPT: runs it in the node's Fluent Bit pod.
shipper() {
  local pod
  pod=$(kubectl get pods -l app.kubernetes.io/name=fluent-bit --field-selector="spec.nodeName=$(node)" -o name) &&
    kubectl exec "$pod" -- sh -c "$1"
}

# arrived POD WORD: counts the different lines that have the pod's names and label.
arrived() {
  local script="grep -F '\"log\":\"$2-' /tmp/collected" pair
  for pair in "namespace_name:$NAME" "pod_name:$1" "container_name:$1" team:blue; do
    script+=" | grep -F '\"${pair%%:*}\":\"${pair#*:}\"'"
  done
  shipper "$script | grep -o '$2-[0-9]*' | sort -u | wc -l"
}

# says_until_rotated POD: logs one more line, and succeeds once the kubelet has rotated the log.
says_until_rotated() {
  said=$((said + 1))
  say "$1" line "$said" "$said" && shipper "ls /var/log/pods/${NAME}_$1_*/$1/0.log.*"
}

check() {
  local pod=talker-$ROUND said=10500
  available daemonset/fluent-bit
  [ "$ROUND" = after ] || talker steady
  talker "$pod"
  say steady "$ROUND" 1 10
  eventually prints '^10$' arrived steady "$ROUND"

  # The kubelet rotates a log of 10 MiB.
  say "$pod" line 1 9500
  eventually prints '^9500$' arrived "$pod" line
  say "$pod" line 9501 "$said"
  eventually says_until_rotated "$pod"
  say "$pod" line $((said + 1)) $((said + 100))
  eventually prints "^$((said + 100))$" arrived "$pod" line

  kubectl exec "$pod" -- kill 1 || true
  eventually prints '^1 true$' field "pod/$pod" '.status.containerStatuses[0].restartCount} {.status.containerStatuses[0].ready'
  say "$pod" again 1 10
  eventually prints '^10$' arrived "$pod" again
  kubectl delete pod "$pod" --timeout="${wait_s:?}s"
}
