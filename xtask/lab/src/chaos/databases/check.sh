#!/bin/sh
# Checks the restored databases on the volume /data, and empties it. The last line has their numbers of commits.
set -eu
export PGDATA=/data/pg
expect() { [ "$1" = "$2" ] || { echo "expected $1, found $2" && exit 1; }; }

chmod 700 "$PGDATA"
rm -f "$PGDATA/postmaster.pid"
pg_ctl -w -t 170 -o "-k /tmp -h '' -c fsync=off" start
pg_amcheck --install-missing --heapallindexed --parent-check
expect t "$(psql -qAtc 'select (select sum(delta) from pgbench_history) = all (select sum(abalance) from pgbench_accounts
  union select sum(tbalance) from pgbench_tellers union select sum(bbalance) from pgbench_branches)')"
commits=$(psql -qAtc 'select count(*) from pgbench_history')
pg_ctl -w -t 170 stop
pg_checksums --check

for mode in delete wal; do
  expect ok "$(/usr/bin/sqlite3 "/data/$mode.db" 'pragma integrity_check')"
  expect '20000|0' "$(/usr/bin/sqlite3 "/data/$mode.db" 'select count(*), sum(balance) from accounts')"
  commits="$commits $(/usr/bin/sqlite3 "/data/$mode.db" 'select count from commits')"
done
rm -rf "$PGDATA" /data/*.db*
echo "$commits"
