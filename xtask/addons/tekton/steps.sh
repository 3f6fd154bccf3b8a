# shellcheck shell=bash
setup() {
  deploy
  available --namespace="$NAMESPACE" deployment
  # The webhook registers itself after its start.
  eventually prints pipelines field mutatingwebhookconfiguration/webhook.pipeline.tekton.dev '.webhooks[*].rules'
  eventually kubectl apply --filename pipeline.yaml
}

# succeeds RUN: waits for the end of a TaskRun or PipelineRun.
succeeds() {
  await --for='jsonpath={.status.completionTime}' "$1" && prints '"status":"True"' field "$1" .status.conditions
}

check() {
  available --namespace="$NAMESPACE" deployment
  # The old version goes through the conversion webhook.
  kubectl create --filename - <<EOF
apiVersion: tekton.dev/v1beta1
kind: PipelineRun
metadata: {name: $ROUND}
spec:
  pipelineRef: {name: shout}
  params: [{name: word, value: $ROUND}]
  workspaces:
  - name: shared
    volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
EOF
  succeeds "pipelinerun/$ROUND"
  prints "^${ROUND^^}\$" field "pipelinerun/$ROUND" '.status.results[0].value'
  await --for='jsonpath={.status.phase}=Succeeded' "pod/$ROUND-write-pod"

  kubectl delete "pipelinerun/$ROUND"
  eventually prints '^pod/client$' kubectl get taskruns,pods,statefulsets,persistentvolumeclaims -o name
}

# Runs upstream's examples, of which each run must succeed.
e2e() {
  local example objects object status=0
  while read -r example; do
    echo "--- $example"
    objects=$(upstream "tekton/examples/v1/$example.yaml" | kubectl create --filename - -o name)
    while read -r object; do
      succeeds "$object" || status=1
    done <<<"$(grep run.tekton.dev/ <<<"$objects")"
    xargs kubectl delete <<<"$objects"
  done < <(grep -v '^#' examples.txt)
  return "$status"
}
