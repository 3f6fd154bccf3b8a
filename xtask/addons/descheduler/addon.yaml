chart: descheduler
# Its e2e suite evicts pods of all namespaces.
alone: true
e2e: descheduler-e2e
images:
  descheduler:v0.36.0:
    files: {/bin/descheduler: 'programs:descheduler'}
  # For the e2e suite.
  pause:latest:
    entrypoint: [sh, -c, 'trap exit TERM; sleep inf & wait']
    user: '65535:65535'
known:
- pattern: "Cannot evict pod as it would violate the pod's disruption budget"
  reason: The check provokes this refusal.
