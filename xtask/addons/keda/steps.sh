# shellcheck shell=bash

# Replaces the function of step.sh, because the operator exits once, after it has created its certificates.
no_restarts() { prints '^keda-operator 1$' field pods "..containerStatuses[?(@.restartCount>0)]['name','restartCount']"; }

setup() {
  deploy
  eventually no_restarts
  eventually prints . field validatingwebhookconfiguration/keda-admission '.webhooks[0].clientConfig.caBundle'
}

# queue LENGTH: sets the metric that the pod `client` serves.
queue() { kubectl exec client -- sh -c "echo '{\"length\": $1}' >/tmp/next && mv /tmp/next /tmp/$ROUND.json"; }

# scaled_object NAME: creates a ScaledObject that wants a pod for every 5 items in the queue.
scaled_object() {
  kubectl create --filename - <<EOF
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: $1}
spec:
  scaleTargetRef: {name: $ROUND}
  pollingInterval: 10
  cooldownPeriod: 5
  maxReplicaCount: 4
  triggers:
  - type: metrics-api
    metadata: {url: 'http://client:8080/$ROUND.json', valueLocation: length, targetValue: '5'}
EOF
}

refusal() { ! scaled_object "second-$ROUND" 2>&1; }

check() {
  available deployment
  await --for=condition=Available apiservice/v1beta1.external.metrics.k8s.io
  queue 0
  kubectl create deployment "$ROUND" --image=addons.test/client:1 --replicas=0
  scaled_object "$ROUND"
  await --for=condition=Active=False "scaledobject/$ROUND"

  # KEDA starts only the first pod. The autoscaler adds the others, from the external metrics API.
  queue 15
  await --for='jsonpath={.status.readyReplicas}=3' "deployment/$ROUND"
  await --for='jsonpath={.status.currentMetrics[0].external.current.averageValue}=5' "hpa/keda-hpa-$ROUND"
  prints 'already managed by' refusal

  queue 0
  await --for='jsonpath={.spec.replicas}=0' "deployment/$ROUND"
  eventually prints '^$' kubectl get pods --selector="app=$ROUND" -o name
}

teardown() {
  # Their finalizers need the operator.
  kubectl delete scaledobjects --all
  undeploy
}
