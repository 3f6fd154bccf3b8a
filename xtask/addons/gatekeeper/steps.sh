# shellcheck shell=bash

# Creates a kind of constraint that refuses the key forbidden-ROUND, and a mutator that adds the label ROUND.
create_policies() {
  kubectl create --filename - <<EOF
apiVersion: templates.gatekeeper.sh/v1
kind: ConstraintTemplate
metadata: {name: ban$ROUND}
spec:
  crd: {spec: {names: {kind: Ban$ROUND}}}
  targets:
  - target: admission.k8s.gatekeeper.sh
    rego: |
      package ban
      violation[{"msg": "the key is banned"}] { input.review.object.data["forbidden-$ROUND"] }
---
apiVersion: mutations.gatekeeper.sh/v1
kind: AssignMetadata
metadata: {name: $ROUND}
spec:
  match: {scope: Namespaced, namespaces: [$NAME], name: good-$ROUND}
  location: metadata.labels.$ROUND
  parameters: {assign: {value: mutated}}
EOF
  eventually kubectl get "ban$ROUND"
  kubectl create --filename - <<EOF
apiVersion: constraints.gatekeeper.sh/v1beta1
kind: Ban$ROUND
metadata: {name: keys}
spec:
  match: {namespaces: [$NAME], kinds: [{apiGroups: [''], kinds: [ConfigMap]}]}
EOF
}

refusal() { ! kubectl create configmap "bad-$ROUND" --from-literal="forbidden-$ROUND=1" "$@" 2>&1; }

check() {
  available --namespace="$NAMESPACE" deployment
  kubectl create configmap "old-$ROUND" --from-literal="forbidden-$ROUND=1"
  create_policies

  eventually refusal --dry-run=server
  prints 'denied the request: \[keys\] the key is banned' refusal

  eventually prints mutated kubectl create configmap "good-$ROUND" --dry-run=server -o yaml
  kubectl create configmap "good-$ROUND"
  prints '^mutated$' field "configmap/good-$ROUND" ".metadata.labels.$ROUND"

  eventually prints "^old-$ROUND\$" field "ban$ROUND/keys" '.status.violations[*].name'
}

# Runs a copy of the bats suite, with this cluster's images, hosts and administrator.
e2e() {
  local admin provider=test/externaldata/dummy-provider patch=$PWD/provider-patch.yaml
  admin=$(kubectl auth whoami -o 'jsonpath={.status.userInfo.username}')
  cp -r "$PROGRAMS_ROOT/gatekeeper-e2e/test" "$STATE"
  cd "$STATE" || return
  find test/bats test/expansion -type f -exec sed -Ei "s#kubernetes-admin#$admin#
    s#curlimages/curl|nginx:1.14.2|openpolicyagent/opa:0.9.2#addons.test/client:1#
    s#nginx:latest#addons.test/&#; s#foocorp.org#addons.test#; s#https://github.com/#http://client.$NAME:8080/#" {} +

  # Upstream builds the certificate into the provider's image.
  bash "$PWD/$provider/scripts/generate-tls-certificate.sh"
  kubectl create secret generic provider --namespace="$NAMESPACE" --from-file="$provider/certs"
  kubectl patch --local --filename "$provider/manifest/deployment.yaml" --patch-file="$patch" -o yaml >patched.yaml
  mv patched.yaml "$provider/manifest/deployment.yaml"

  kubeconfig_for default "$KUBECONFIG.e2e"
  KUBECONFIG=$KUBECONFIG.e2e ENABLE_VAP_TESTS=1 ENABLE_GENERATOR_EXPANSION_TESTS=1 \
    "$DEBIAN_ROOT/usr/bin/bats" --tap test/bats/test.bats
}
