# shellcheck shell=bash
setup() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$STATE/key" -out "$STATE/cert" -subj /CN=operator \
    -addext "subjectAltName=DNS:stack-operator,DNS:stack-operator.$NAME.svc"
  kubectl create secret generic stack-admission --from-file="$STATE/key,$STATE/cert,ca=$STATE/cert"
  deploy --set="prometheusOperator.admissionWebhooks.caBundle=$(base64 --wrap=0 "$STATE/cert")"
}

query() { http http://stack-prometheus:9090/api/v1/query --data-urlencode "query=$1" | jq -r '.data.result[].value[1]'; }

# rule EXPRESSION: records it as doubled_ROUND.
rule() {
  kubectl create --filename - <<EOF
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: $ROUND, labels: {release: $NAME}}
spec:
  groups: [{name: $ROUND, interval: 5s, rules: [{record: doubled_$ROUND, expr: '$1'}]}]
EOF
}

refusal() { ! rule 'sum(' 2>&1; }

check() {
  local job started=$EPOCHSECONDS
  available deployment/stack-operator
  await --for=condition=Available prometheus/stack-prometheus
  backend "$ROUND" --labels="round=$ROUND"
  kubectl exec "$ROUND" -- sh -c "echo answer_$ROUND 42 >/tmp/metrics"
  kubectl create --filename - <<EOF
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: $ROUND, labels: {release: $NAME}}
spec:
  selector: {matchLabels: {round: $ROUND}}
  endpoints: [{targetPort: 8080, interval: 10s}]
EOF
  prints 'could not parse expression' refusal
  rule "2 * answer_$ROUND"
  eventually prints '^84$' query "doubled_$ROUND"

  # The chart's own monitors and rules. Each kubelet has three endpoints.
  eventually prints '^3$' query "sum(up{job='apiserver'} and timestamp(up) > $started)"
  eventually prints '^9$' query "sum(up{job='kubelet'} and timestamp(up) > $started)"
  for job in kube-controller-manager kube-scheduler kube-proxy; do
    eventually prints '^3$' query "sum(up{job='$job'} and timestamp(up) > $started)"
  done
  eventually prints '^2$' query 'sum(leader_election_master_status)'
  eventually prints '^$' query 'ALERTS{alertname=~"Kube(API|let|Proxy|Scheduler|ControllerManager)Down|TargetDown|etcd.*"}'
  eventually prints '^[1-9]' query 'count(code_resource:apiserver_request_total:rate5m)'
  prints '^0$' query 'sum(prometheus_rule_evaluation_failures_total)'
}
