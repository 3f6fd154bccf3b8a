#!/usr/bin/env bash
# Runs one step of the add-on in the current folder: step.sh NAME STEP CLUSTER_FOLDER. xtask sets the environment.
set -euo pipefail
shopt -s inherit_errexit
export NAME=$1 ROUND=$2 STATE=$3/state/$1
export PATH=${ENGENHO_TOOLS:?}/bin:$PATH KUBECONFIG=$STATE/kubeconfig KUBECACHEDIR=$3/kube-cache NO_PROXY='*' no_proxy='*'
wait_s=${ENGENHO_ADDON_WAIT_SECONDS:-300}

# eventually COMMAND...: waits until the command succeeds. Bash ignores `set -e` in it, so a function must chain with &&.
eventually() {
  local end=$((SECONDS + wait_s)) pause_s=1
  echo "waiting for: $*" >&2
  until "$@"; do
    [ "$SECONDS" -lt "$end" ] || return 1
    sleep $((pause_s < 8 ? pause_s++ : pause_s))
  done
}

# prints REGEX COMMAND...: succeeds if the command does, and its output matches.
prints() {
  local output
  output=$("${@:2}") && [[ $output =~ $1 ]] && return
  echo "want '$1' from: ${*:2}; got: ${output:0:1000}" >&2
  return 1
}

# field OBJECT JSONPATH
field() { kubectl get "$1" -o "jsonpath={$2}"; }

# await ARGUMENT...: kubectl wait, with the deadline.
await() { kubectl wait --timeout="${wait_s}s" "$@"; }

# available WORKLOAD...: waits for the rollouts.
available() { kubectl rollout status --timeout="${wait_s}s" "$@"; }

# http ARGUMENT...: runs curl in the pod `client`.
http() { kubectl exec client -- curl --silent --show-error --fail-with-body --globoff --max-time 30 "$@"; }

# backend NAME [FLAG...]: starts a pod that serves its name on port 8080, with a Service. The flags are for kubectl run.
backend() {
  kubectl run "$@" --image=addons.test/client:1 --port=8080 --expose
  await --for=condition=Ready "pod/$1"
}

# replace POD: deletes a StatefulSet's pod, and waits until its successor runs.
replace() {
  kubectl delete pod "$1" --timeout="${wait_s}s"
  eventually prints Running field "pod/$1" .status.phase
}

# bind_role CLUSTER_ROLE: gives the role to the namespace's default ServiceAccount.
bind_role() { kubectl create clusterrolebinding "addon:$NAME:$1" --clusterrole="$1" --serviceaccount="$NAME:default"; }

# upstream PATH...: prints manifests from the folder of charts, with the add-on's images in place of those that they replace.
upstream() {
  local path file pair script=
  for pair in ${REPLACEMENTS?}; do
    script+="s#(^|[ \"'=])${pair%=*}(:[[:alnum:]._-]+)?(@sha256:[0-9a-f]+)?(\$|[ \"',}])#\\1addons.test/${pair#*=}\\4#g;"
  done
  for path in "${@/#/${PROGRAMS_ROOT:?}/charts/}"; do
    if [ -f "$path/kustomization.yaml" ]; then
      kubectl kustomize "$path"
      echo ---
    else
      find -L "$path" -maxdepth 1 -type f -name '*.y*ml' | LC_ALL=C sort | while read -r file; do
        cat "$file"
        printf '\n---\n'
      done
    fi
  done | sed -E "$script"
}

# render: prints upstream's manifests, through kustomization.yaml if the add-on has one. Without any, prints manifests.yaml.
render() {
  local paths
  mapfile -t paths <<<"${MANIFESTS?}"
  if [ -z "$MANIFESTS" ]; then
    cat manifests.yaml
  elif [ -f kustomization.yaml ]; then
    install -D --target-directory="$STATE/kustomize" ./*.yaml
    upstream "${paths[@]}" >"$STATE/kustomize/upstream.yaml"
    kubectl kustomize "$STATE/kustomize"
  else
    upstream "${paths[@]}"
  fi
}

# deploy [HELM_FLAG...]: installs upstream's chart with values.yaml if the chart is there, and else the manifests.
# shellcheck disable=SC2120 # steps.sh passes the flags.
deploy() {
  if [ -n "${CHART:-}" ]; then
    helm upgrade --install "$NAME" "$CHART" --namespace="$NAMESPACE" --values values.yaml "$@"
  else
    render | kubectl --kubeconfig="$KUBECONFIG.deploy" apply --server-side --validate=false --filename -
  fi
}

# undeploy: deletes the objects of `deploy`.
undeploy() {
  if [ -n "${CHART:-}" ]; then
    helm uninstall "$NAME" --namespace="$NAMESPACE" --ignore-not-found
  elif [ -n "$MANIFESTS" ] || [ -f manifests.yaml ]; then
    render | kubectl --kubeconfig="$KUBECONFIG.deploy" delete --ignore-not-found --timeout="${wait_s}s" --filename -
  fi
}

# steps.sh can replace these functions, and must define `check`.
pod_network() { :; }
setup() { deploy; }
teardown() { undeploy; }

# kubeconfig_for NAMESPACE FILE
kubeconfig_for() {
  install -D --mode=600 "$STATE/../../kubeconfig" "$2"
  kubectl --kubeconfig="$2" config set-context --current --namespace="$1"
}

no_restarts() {
  local pods prefix
  for prefix in ${PODS:?}; do
    pods=$(kubectl get pods --namespace="${prefix%%/*}" \
      -o 'jsonpath={range .items[*]}{.metadata.name} restarted: {.status.containerStatuses[?(@.restartCount>0)].name}{"\n"}{end}')
    if grep "^${prefix#*/}.*restarted: ." <<<"$pods"; then return 1; fi
  done
}

diagnose() {
  local prefix
  for prefix in $PODS; do
    echo "--- the step failed; the namespace ${prefix%%/*} has:"
    kubectl get pods,services,persistentvolumeclaims,events --namespace="${prefix%%/*}" -o wide --request-timeout=30s
  done
}

# shellcheck source=/dev/null
source ./steps.sh
trap '[ $? -eq 0 ] || diagnose' EXIT

case $ROUND in
install)
  if [ ! -e "$STATE/prepared" ]; then
    kubeconfig_for "$NAME" "$KUBECONFIG"
    kubeconfig_for "${NAMESPACE:?}" "$KUBECONFIG.deploy"
    printf -- '---\n{apiVersion: v1, kind: Namespace, metadata: {name: %s}}\n' "$NAME" "$NAMESPACE" |
      kubectl apply --server-side --validate=false --filename -
    await --for=create serviceaccount/default
    pod_network
    backend client
    touch "$STATE/prepared"
  fi
  setup
  ;;
before | after)
  eventually kubectl exec client -- true
  check
  no_restarts
  ;;
e2e) e2e ;;
remove)
  teardown
  kubectl delete namespace "$NAME" --ignore-not-found --timeout="${wait_s}s"
  rm -r "$STATE"
  ;;
esac
