manifests: [cloudnative-pg.yaml]
namespace: cnpg-system
packages:
  debian: [postgresql-15, postgresql-client-15]
images:
  cloudnative-pg:1:
    files:
      /manager: programs:cloudnative-pg
      /operator/manager_amd64: programs:cloudnative-pg
    replaces: [ghcr.io/cloudnative-pg/cloudnative-pg]
  postgresql:15:
    files:
      /usr/lib/postgresql/15/bin: debian:usr/lib/postgresql/15/bin
      /usr/lib/postgresql/15/lib/plpgsql.so: debian:usr/lib/postgresql/15/lib/plpgsql.so
      /usr/lib/postgresql/15/lib/dict_snowball.so: debian:usr/lib/postgresql/15/lib/dict_snowball.so
      /usr/lib/postgresql/15/lib/libpqwalreceiver.so: debian:usr/lib/postgresql/15/lib/libpqwalreceiver.so
      /usr/share/postgresql: debian:usr/share/postgresql
      /etc/passwd: here:passwd
    env: {PATH: '/usr/lib/postgresql/15/bin:/usr/bin:/bin'}
known:
- pattern: 'FATAL.*the database system is (starting up|shutting down|not yet accepting)'
  reason: The instance manager polls PostgreSQL while it starts or stops.
- pattern: '"message":"(terminating (connection|walreceiver process) due to administrator|could not (send end-of-streaming|connect to the primary.*Connection refused))'
  reason: The check deletes the primary.
- pattern: '"logging_pod":"db-[12]".*"error":".*context canceled"'
  reason: The deleted primary's instance manager cancels its reconcile.
- pattern: '"logger":"instance-manager","lock":"cloudnative-pg/db","error":"context canceled"'
  reason: The deleted primary's instance manager cancels the renewal of its Lease.
- pattern: 'Failed to strip primary label from old primary.*pods ..db-[12].. not found'
  reason: The check deletes the primary.
- pattern: 'failed to run wal-archive command.*switchover in progress, refusing archiving'
  reason: The promoted instance archives nothing until the Cluster names it as the primary.
