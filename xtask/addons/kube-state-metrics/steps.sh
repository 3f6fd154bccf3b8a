# shellcheck shell=bash
# series COUNT REGEX: succeeds if that many lines of the metrics match.
series() {
  http http://kube-state-metrics:8080/metrics >"$STATE/metrics" &&
    [ "$(grep --count --extended-regexp "^$2$" "$STATE/metrics")" = "$1" ]
}

check() {
  local own="[{]namespace=\"$NAME\",[a-z_]+=\"$ROUND"
  available deployment/kube-state-metrics
  kubectl create deployment "$ROUND" --image=addons.test/client:1 --replicas=2
  kubectl create job "$ROUND" --image=addons.test/client:1 -- true
  eventually series 1 "kube_deployment_status_replicas_available$own.* 2"
  eventually series 1 "kube_job_status_succeeded$own.* 1"
  eventually series 1 "kube_pod_container_status_terminated_reason$own.*Completed.* 1"
  eventually series 3 'kube_node_status_condition.*condition="Ready",status="true". 1'
  series 3 'kube_node_status_allocatable.*resource="memory".* [1-9].*'
  kubectl delete deployment,job "$ROUND"
  eventually series 0 "kube_[a-z_]+$own.*"
}

# The suite's tests that need no source tree. Most start their own server on port 8080, so each gets a process.
# TestObjectLimits is left out: it needs a cluster in which no namespace sorts before `default`.
e2e() {
  local test address
  address=$(field nodes '.items[0].status.addresses[?(@.type=="InternalIP")].address')
  "$PROGRAMS_ROOT/kube-state-metrics-e2e" -test.v -test.run='IsHealthz|LintMetrics' \
    --ksm-http-metrics-url="http://$address:$(field service/kube-state-metrics '.spec.ports[0].nodePort')" \
    --ksm-telemetry-url="http://$address:$(field service/kube-state-metrics '.spec.ports[1].nodePort')"
  kubeconfig_for default "$STATE/.kube/config"
  for test in VariableVKsDiscoveryAndResolution ConfigHotReload KubeConfigHotReload; do
    HOME=$STATE KUBECONFIG=$STATE/.kube/config "$PROGRAMS_ROOT/kube-state-metrics-e2e" -test.v -test.run="^Test$test$"
  done
}
