packages:
  debian: [postgresql-15, postgresql-client-15]
  pypi: [click==8.5.1, patroni==4.1.6, prettytable==3.19.0, psutil==7.2.2, psycopg2-binary==2.9.13, python-dateutil==4.0.0,
    pyyaml==6.0.5, tzdata==2026.6, urllib3==2.8.1, wcwidth==0.9.7, ydiff==1.4.2]
images:
  patroni:4.1.6:
    files:
      /opt/python: pypi:.
      /usr/lib/postgresql/15/bin: debian:usr/lib/postgresql/15/bin
      /usr/lib/postgresql/15/lib/plpgsql.so: debian:usr/lib/postgresql/15/lib/plpgsql.so
      /usr/lib/postgresql/15/lib/dict_snowball.so: debian:usr/lib/postgresql/15/lib/dict_snowball.so
      /usr/lib/postgresql/15/lib/libpqwalreceiver.so: debian:usr/lib/postgresql/15/lib/libpqwalreceiver.so
      /usr/share/postgresql: debian:usr/share/postgresql
      /etc/patroni.yaml: here:patroni.yaml
    entrypoint: [python3, -m, patroni, /etc/patroni.yaml]
    env: {PYTHONPATH: /opt/python}
known:
- pattern: 'ObjectCache.run ProtocolError\(.Response ended prematurely'
  reason: The killed member served this watch.
  phase: after
- pattern: 'FATAL: +(terminating (connection|walreceiver process) due to administrator|could not (send end-of-streaming|connect to the primary|receive data from WAL))'
  reason: The switchover stops the primary.
- pattern: 'FATAL: +the database system is (starting up|shutting down|not yet accepting)'
  reason: Patroni polls PostgreSQL while it starts or stops.
- pattern: 'replication slot "patroni_[012]" does not exist'
  reason: The primary creates a replica's slot in its next loop.
- pattern: 'Request to server https://10.96.0.1:443 failed.*Connection refused|ObjectCache.run K8sConnectionFailed\(.No more API server'
  reason: The client reached the killed member.
  phase: after
