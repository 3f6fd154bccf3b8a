resources: [upstream.yaml]
patches:
# An unoptimised program on a busy machine needs more CPU and time.
- target: {kind: Deployment}
  patch: |
    - {op: remove, path: /spec/template/spec/containers/0/resources/limits}
    - {op: add, path: /spec/template/spec/containers/0/startupProbe/failureThreshold, value: 60}
    - {op: add, path: /spec/template/spec/containers/0/startupProbe/timeoutSeconds, value: 10}
    - {op: add, path: /spec/template/spec/containers/0/livenessProbe/timeoutSeconds, value: 10}
    - {op: add, path: /spec/template/spec/containers/0/readinessProbe/timeoutSeconds, value: 10}
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: --leader-lease-duration=90}
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: --leader-renew-deadline=60}
