# shellcheck shell=bash
# sql SERVICE STATEMENT
sql() {
  kubectl exec db-1 --container=postgres -- psql "host=$1 user=app password=$(<"$STATE/password") connect_timeout=10" -Atc "$2"
}

setup() {
  deploy
  available --namespace="$NAMESPACE" deployment/cnpg-controller-manager
  eventually kubectl apply --server-side --validate=false --filename cluster.yaml
  await cluster/db --for=jsonpath='{.status.readyInstances}'
  await cluster/db --for=jsonpath='{.status.readyInstances}=2'
  field secret/db-app .data.password | base64 --decode >"$STATE/password"
}

check() {
  local primary
  await cluster/db --for=condition=Ready
  eventually sql db-rw "CREATE TABLE IF NOT EXISTS rounds (name text); INSERT INTO rounds VALUES ('$ROUND')"
  eventually prints '^t$' sql db-ro "SELECT to_regclass('rounds') IS NOT NULL"
  eventually prints "$ROUND" sql db-ro 'TABLE rounds'

  primary=$(field cluster/db .status.currentPrimary)
  local next=db-$((3 - ${primary#db-}))
  kubectl delete pod "$primary" --wait=false
  await cluster/db --for="jsonpath={.status.currentPrimary}=$next"
  await cluster/db --for=condition=Ready
  eventually prints "^$(field "pod/$next" .status.podIP)\|f$" sql db-rw 'SELECT inet_server_addr(), pg_is_in_recovery()'
  sql db-rw "INSERT INTO rounds VALUES ('promoted')"
  eventually prints "$ROUND.promoted" sql db-ro 'TABLE rounds'
}
