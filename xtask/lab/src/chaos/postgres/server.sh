#!/bin/sh
# Runs PostgreSQL on the volume /pg. Only the testbed's hosts can reach it.
set -eu
export PGDATA=/pg/data
if [ ! -d "$PGDATA" ]; then
  initdb --auth=trust --data-checksums
  echo 'host all all all trust' >>"$PGDATA/pg_hba.conf"
  sync "$PGDATA/pg_hba.conf" /pg
fi
chmod 700 "$PGDATA"
exec postgres -k /tmp -h 0.0.0.0 -c shared_buffers=16MB -c min_wal_size=32MB -c max_wal_size=64MB
