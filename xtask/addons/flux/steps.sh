# shellcheck shell=bash

# commit FILE: commits the standard input, and prints the commit's hash.
commit() {
  kubectl exec --stdin git -- sh -ec "git init --quiet --template= --initial-branch=main /tmp/app; cd /tmp/app; cat >$1; git add .
    git -c user.name=test -c user.email=test@addons.test commit --quiet --message=$1; git rev-parse HEAD"
}

# reconcile OBJECT: requests a reconcile as `flux reconcile` does, and waits for it.
reconcile() {
  local request=$EPOCHREALTIME
  kubectl annotate --overwrite "$1" "reconcile.fluxcd.io/requestedAt=$request"
  await --for="jsonpath={.status.lastHandledReconcileAt}=$request" "$1"
}

setup() {
  deploy
  kubectl run git --image=addons.test/flux-git:1 --port=8080 --expose
  await --for=condition=Ready pod/git
  commit base.yaml <app.yaml
  available deployment
  eventually http --output /dev/null http://git:8080/cgi-bin/git/app/HEAD http://source-controller
  kubectl apply --filename sync.yaml
  await --for=condition=Ready kustomization/app
}

# Prints the objects that the last reconcile changed.
changes() {
  kubectl logs deployment/kustomize-controller |
    jq -Rrn '[inputs | fromjson? | select(.msg == "server-side apply completed")][-1].output | map_values(select(. != "unchanged")) | keys[]'
}

check() {
  local hash
  available deployment
  hash=$(kubectl create configmap "round-$ROUND" --from-literal=from=git --dry-run=client -o yaml | commit round.yaml)
  reconcile gitrepository/app
  await --for="jsonpath={.status.lastAppliedRevision}=main@sha1:$hash" kustomization/app
  prints '^web-' http http://web:8080
  # The previous round's ConfigMap is pruned.
  prints "^configmap/round-$ROUND\$" kubectl get configmaps --selector=kustomize.toolkit.fluxcd.io/name=app -o name

  # To remove the extra key, Flux takes over kubectl's entry in managedFields.
  kubectl patch "configmap/round-$ROUND" --patch='{"data": {"from": "kubectl", "extra": "1"}}'
  reconcile kustomization/app
  prints '^\{"from":"git"\}$' field "configmap/round-$ROUND" .data
  prints "^ConfigMap/flux/round-$ROUND\$" changes
}

teardown() {
  # Their finalizers need the controllers.
  kubectl delete --ignore-not-found --filename sync.yaml
  undeploy
}
