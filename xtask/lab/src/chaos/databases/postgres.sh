#!/bin/sh
# Runs PostgreSQL and pgbench on the volume /data.
set -eu
export PGDATA=/data/pg
initdb --auth=trust --data-checksums --wal-segsize=4
pg_ctl -w -t 170 -o "-k /tmp -h '' -c shared_buffers=4MB -c min_wal_size=16MB -c max_wal_size=32MB" start
pgbench -iq
(sleep 2 && echo under load) &
exec pgbench -n -c2 -T86400 --rate=100
