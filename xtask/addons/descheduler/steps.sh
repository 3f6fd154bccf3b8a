# shellcheck shell=bash
placement() { kubectl get pods --selector="app=$ROUND" -o 'jsonpath={range .items[*]}{.spec.nodeName} {.status.phase}{end}'; }

# A pod follows a label to another node, but only once its PodDisruptionBudget is gone.
check() {
  local from to label=descheduler.test/$ROUND
  read -r from to _ <<<"$(field nodes '.items[*].metadata.name')"
  available deployment/descheduler
  kubectl label node "$from" "$label=yes"
  kubectl create poddisruptionbudget "$ROUND" --selector="app=$ROUND" --min-available=1
  kubectl create --validate=false --filename - <<EOF
apiVersion: apps/v1
kind: Deployment
metadata: {name: $ROUND}
spec:
  selector: {matchLabels: {app: $ROUND}}
  template:
    metadata: {labels: {app: $ROUND}}
    spec:
      containers: [{name: main, image: 'addons.test/client:1'}]
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: $label, operator: Exists}]}]
EOF
  available "deployment/$ROUND"
  kubectl label node "$to" "$label=yes"
  kubectl label node "$from" "$label-"
  eventually prints "$ROUND-[^ ]+ Cannot evict pod as it would violate" kubectl logs deployment/descheduler --tail=50
  prints "^$from Running$" placement
  kubectl delete poddisruptionbudget "$ROUND"
  eventually prints "^$to Running$" placement
  eventually prints "$ROUND-" field events '.items[?(@.action=="Descheduled")].involvedObject.name'
  kubectl delete deployment "$ROUND"
  kubectl label node "$to" "$label-"
}

# The skipped tests need KubeVirt, agnhost, or nodes without the control plane's label.
e2e() {
  kubectl create serviceaccount descheduler-sa --namespace=kube-system
  kubectl create clusterrolebinding descheduler-e2e --clusterrole=descheduler --serviceaccount=kube-system:descheduler-sa
  kubectl create role descheduler-e2e --namespace=kube-system --resource=leases --verb=get,create,update
  kubectl create rolebinding descheduler-e2e --namespace=kube-system --role=descheduler-e2e --serviceaccount=kube-system:descheduler-sa
  "$PROGRAMS_ROOT/descheduler-e2e" -test.v --descheduler-image=addons.test/descheduler:v0.36.0 \
    --pod-run-as-user-id=1000 --pod-run-as-group-id=1000 \
    -test.skip='LiveMigration|SucceededPods|RemoveDuplicates|LowNodeUtilization|TopologySpread'
}
