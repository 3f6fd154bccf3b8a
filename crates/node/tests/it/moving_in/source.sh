#!/bin/sh
# Makes an empty control plane look like a k3s server in use, whose node has the address $1. Needs Debian's postgresql.
#
# ENGENHO_K3S_MANIFESTS  absolute path of k3s's folder `manifests`, in place of the stand-ins
# ENGENHO_IMPORT_CHARTS  absolute path of a folder of further unpacked charts. `traefik` is installed as k3s does it
set -eu

definition() {
  kubectl create -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: $2.$3}
spec:
  group: $3
  scope: Namespaced
  names: {kind: $1, plural: $2}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
END
  kubectl wait --timeout 5m --for 'jsonpath={.status.conditions[?(@.type=="Established")].status}=True' "crd/$2.$3"
}
definition Addon addons k3s.cattle.io
definition HelmChart helmcharts helm.cattle.io
definition Order orders shop.example.org

find "${ENGENHO_K3S_MANIFESTS:-$FIXTURES/k3s}" -name '*.yaml' | while read -r file; do
  sed -e 's/%{CLUSTER_DOMAIN}%/cluster.local/; s/%{CLUSTER_DNS}%/10.43.0.10/; s/%{CLUSTER_DNS_LIST}%/[10.43.0.10]/' \
    -e 's|%{DEFAULT_LOCAL_STORAGE_PATH}%|/var/lib/rancher/k3s/storage|' \
    -e 's/%{CLUSTER_DNS_IPFAMILYPOLICY}%/SingleStack/; s/%{SYSTEM_DEFAULT_REGISTRY[A-Z_]*}%//' "$file" |
    kubectl annotate --local -f - -o json 'objectset.rio.cattle.io/owner-gvk=k3s.cattle.io/v1, Kind=Addon' \
      "objectset.rio.cattle.io/owner-name=$(basename "$file" .yaml)" | kubectl create -f -
done

for chart in ${ENGENHO_IMPORT_CHARTS:+"$ENGENHO_IMPORT_CHARTS"/*}; do
  name=$(basename "$chart") namespace=kube-system
  if [ "$name" != traefik ]; then
    namespace=$name
    kubectl create namespace "$name"
    # No registry has their images.
    kubectl -n "$name" create quota no-pods --hard pods=0
    kubectl -n "$name" wait --timeout 5m --for 'jsonpath={.status.used.pods}=0' quota/no-pods
  fi
  helm install "$name" "$chart" -n "$namespace" --no-hooks
done
# No registry has Traefik's image. Without its workload, the import leaves its Ingresses to the gateway.
kubectl -n kube-system delete deployment traefik --ignore-not-found --cascade foreground
kubectl get ingressclass traefik || kubectl create -f - <<END
{"apiVersion": "networking.k8s.io/v1", "kind": "IngressClass", "metadata": {"name": "traefik"}, "spec": {"controller": "traefik.io/ingress-controller"}}
END
helm install site "$FIXTURES/charts/site" -n site --create-namespace
helm upgrade site "$FIXTURES/charts/site" -n site --set greeting=second

postgres=$(find /usr/lib/postgresql/*/bin -maxdepth 0 | tail -n 1)
volume=$PWD/storage/pvc-3f1c9a52-7b0e-4d68-9c21-5e8a7d40b6f3_shop_data
install -d -o nobody "$volume"
runuser -u nobody -- "$postgres/initdb" --no-sync --no-locale "$volume/db"
echo 'create table orders as select generate_series(1, 1000) as id' |
  runuser -u nobody -- "$postgres/postgres" --single -D "$volume/db" postgres

openssl req -x509 -CA ca.crt -CAkey ca.key -newkey rsa:2048 -nodes -keyout hook.key -out hook.crt -subj /CN=hook \
  -addext subjectAltName=DNS:hook.shop.svc -addext basicConstraints=CA:FALSE
bundle=$(base64 -w0 ca.crt)
sed "s|@ADDRESS@|$1|; s|@VOLUME@|$volume|; s|@POSTGRES@|$postgres|" "$FIXTURES/shop.yaml" | kubectl apply --validate=false -f -
kubectl -n shop create secret tls hook --cert hook.crt --key hook.key
kubectl -n shop create configmap hook --from-file "$FIXTURES/hook.py"
uid=$(kubectl -n shop get order first -o 'jsonpath={.metadata.uid}')
kubectl create -f - <<END
apiVersion: v1
kind: ConfigMap
metadata: {name: invoice, namespace: shop, ownerReferences: [{apiVersion: shop.example.org/v1, kind: Order, name: first, uid: $uid}]}
END
kubectl -n shop wait --timeout 5m --for 'jsonpath={.status.phase}=Bound' pvc/data
kubectl -n shop wait --timeout 5m --for 'jsonpath={.status.replicas}=1' deployment/hook statefulset/db

# The webhooks come last, because no pod runs here. The admission webhook also covers its own pods.
client="{service: {namespace: shop, name: hook}, caBundle: $bundle}"
kubectl patch crd orders.shop.example.org --type json -p "
- {op: add, path: /spec/conversion, value: {strategy: Webhook, webhook: {conversionReviewVersions: [v1], clientConfig: $client}}}
- {op: copy, from: /spec/versions/0, path: /spec/versions/1}
- {op: add, path: /spec/versions/1/name, value: v2}
- {op: add, path: /spec/versions/1/storage, value: false}"
kubectl create -f - <<END
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: shop}
webhooks:
- name: hook.shop.example.org
  failurePolicy: Fail
  sideEffects: None
  admissionReviewVersions: [v1]
  clientConfig: $client
  namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: shop}}
  rules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [pods, configmaps]}]
END
