# shellcheck shell=bash
# create KIND NAME SPEC
create() {
  kubectl apply --server-side --validate=false --filename - <<YAML
apiVersion: cert-manager.io/v1
kind: $1
metadata: {name: $2}
spec: {$3}
YAML
}

ready() {
  eventually create "$@"
  await --for=condition=Ready "$1.cert-manager.io/$2"
}

certificate() { field "secret/$1" '.data.tls\.crt' | base64 --decode; }
is_valid_for() { certificate "$ROUND" | openssl verify -trusted "$STATE/ca.crt" -verify_hostname "$1"; }
refusal() { ! create "$@" 2>&1; }

setup() {
  deploy
  available deployment/cert-manager{,-webhook,-cainjector}
  ready Issuer root 'selfSigned: {}'
  ready Certificate ca 'isCA: true, commonName: ca, secretName: ca, issuerRef: {name: root}, privateKey: {algorithm: ECDSA}'
  ready Issuer ca 'ca: {secretName: ca}'
  certificate ca >"$STATE/ca.crt"
}

check() {
  local spec="secretName: $ROUND, issuerRef: {name: ca}, privateKey: {algorithm: ECDSA}"
  ready Certificate "$ROUND" "$spec, dnsNames: [$ROUND.test]"
  is_valid_for "$ROUND.test"
  create Certificate "$ROUND" "$spec, dnsNames: [renamed.test]"
  eventually is_valid_for renamed.test
  prints 'webhook.cert-manager.io" denied' refusal Certificate nameless "$spec"
}
