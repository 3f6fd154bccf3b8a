#!/bin/sh
# Overwrites four files on the volume /fio in turn. Each block has its round and offset, so stale data fails too.
# PostgreSQL, on another volume, records the flushed rounds. A new pod first verifies the last three.
set -eu
sql() { psql -h 127.0.0.1 -qAt -c "$1"; }

run() {
  "$FIO" --name=round --filename="/fio/$(($1 % 4))" --size=2m --bs=16k --rw="$2" --randseed="$1" --ioengine=libaio \
    --iodepth=8 --direct=$(($1 % 2)) --fsync=32 --end_fsync=1 --verify=pattern --verify_pattern="\"round $1 \"%o" \
    --rate=,1m --max-jobs=4 --clocksource=clock_gettime --verify_state_save=0 --verify_fatal=1 >fio.log 2>&1 && return
  cat fio.log
  # Other errors are expected on a machine that has lost the volume.
  if grep -q 'bad pattern' fio.log; then sql "insert into mismatches values ($1)"; fi
  exit 1
}

until last=$(sql 'select coalesce(max(round), 0) from rounds'); do sleep 1; done
for round in $((last - 2)) $((last - 1)) "$last"; do
  if [ "$round" -gt 0 ]; then run "$round" read; fi
done
while last=$((last + 1)); do
  run "$last" randwrite
  sync /fio
  sql "insert into rounds values ($last)"
done
