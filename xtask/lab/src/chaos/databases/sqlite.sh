#!/bin/sh
# Moves money between the accounts of two SQLite databases on the volume /data: one with a rollback journal, and one with
# a write-ahead log, whose index is written through a shared mapping.
set -eu

transactions() {
  echo "pragma journal_mode = $1;
    create table accounts (id integer primary key, balance integer, note blob);
    create index by_balance on accounts (balance);
    create table commits (count integer);
    insert into commits values (0);
    insert into accounts select value, 0, randomblob(400) from generate_series(0, 19999);
    select 'under load: $1';"
  while /usr/bin/sleep 0.1; do
    for amount in 1 2 3 4 5; do
      echo "begin;
        update accounts set balance = balance - $amount, note = randomblob(400) where id = (select abs(random() % 20000));
        update accounts set balance = balance + $amount, note = randomblob(400) where id = (select abs(random() % 20000));
        update commits set count = count + 1;
        commit;"
    done
  done
}

transactions delete | /usr/bin/sqlite3 -bail /data/delete.db &
transactions wal | /usr/bin/sqlite3 -bail /data/wal.db
