scope: db
kubernetes: {namespace: patroni, labels: {app: patroni}, use_endpoints: true, ports: [{port: 5432}]}
restapi: {listen: '0.0.0.0:8008'}
bootstrap:
  dcs: {loop_wait: 3, retry_timeout: 25, ttl: 60}
  initdb: [no-sync]
postgresql:
  listen: 0.0.0.0:5432
  bin_dir: /usr/lib/postgresql/15/bin
  data_dir: /data/postgres
  pgpass: /tmp/pgpass
  basebackup: {checkpoint: fast}
  parameters: {unix_socket_directories: /tmp, jit: 'off'}
  pg_hba: [host all all all trust, host replication all all trust]
  authentication: {superuser: {username: postgres}, replication: {username: standby}}
