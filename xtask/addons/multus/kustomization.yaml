resources: [upstream.yaml]
patches:
# The test hosts keep /opt in memory, so the copy of the plugin counts against the container's limit.
- target: {kind: DaemonSet}
  patch: |
    - {op: replace, path: /spec/template/spec/containers/0/resources/limits/memory, value: 200Mi}
