# shellcheck shell=bash
sql() { kubectl exec patroni-0 -- /usr/lib/postgresql/15/bin/psql "host=$1 user=postgres connect_timeout=10" -Atc "$2"; }

check() {
  local pod leader next=patroni-0
  available statefulset/patroni
  eventually prints '^f$' sql db 'SELECT pg_is_in_recovery()'
  sql db "CREATE TABLE IF NOT EXISTS rounds (name text); INSERT INTO rounds VALUES ('$ROUND')"
  for pod in patroni-{0,1,2}; do
    eventually prints '^t$' sql "$pod.patroni" "SELECT to_regclass('rounds') IS NOT NULL"
  done
  eventually prints "$ROUND" sql replicas 'TABLE rounds'

  leader=$(field endpoints/db .metadata.annotations.leader)
  [ "$leader" != "$next" ] || next=patroni-1
  eventually prints streaming field "pod/$next" .metadata.annotations.status
  http --max-time 120 "http://$leader.patroni:8008/switchover" -d "{\"leader\": \"$leader\", \"candidate\": \"$next\"}"
  eventually prints "^$(field "pod/$next" .status.podIP)\|f$" sql db 'SELECT inet_server_addr(), pg_is_in_recovery()'
  prints "$ROUND" sql db 'TABLE rounds'
  eventually prints streaming.streaming sql db 'SELECT state FROM pg_stat_replication'
  # PostgreSQL would not start again if the restarted kubelet had applied fsGroup once more.
  for pod in patroni-{0,1,2}; do
    eventually prints '^2?7[05]0$' kubectl exec "$pod" -- stat -c %a /data/postgres
  done
}
