# shellcheck shell=bash
check() {
  available --namespace="$NAMESPACE" deployment/metrics-server
  await --for=condition=Available apiservice/v1beta1.metrics.k8s.io
  prints '^metrics-server$' field apiservice/v1beta1.metrics.k8s.io .spec.service.name
  kubectl create --validate=false --filename - <<EOF
apiVersion: apps/v1
kind: Deployment
metadata: {name: $ROUND}
spec:
  selector: {matchLabels: {app: $ROUND}}
  template:
    metadata: {labels: {app: $ROUND}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: load
        image: registry.k8s.io/e2e-test-images/resource-consumer:1.9
        command: [sh, -c, exec stress --cpu 1 --vm 1 --vm-bytes 20M --vm-hang 0]
        resources: {requests: {cpu: 10m}, limits: {cpu: 50m}}
EOF
  eventually prints '^([^ ]+ +[1-9][0-9]*m +[0-9]+% +[1-9][0-9]*Mi +[0-9]+%[[:space:]]*){3}$' kubectl top nodes --no-headers
  eventually prints ' [1-9][0-9]?m +2[0-9]Mi' kubectl top pods --selector="app=$ROUND"
  kubectl autoscale "deployment/$ROUND" --max=2 --cpu=10%
  await --for=jsonpath='{.status.readyReplicas}=2' "deployment/$ROUND"
  kubectl delete hpa,deployment "$ROUND"
}

e2e() { "$PROGRAMS_ROOT/metrics-server-e2e" --ginkgo.no-color --ginkgo.v; }
