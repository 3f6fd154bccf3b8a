# The inputs, filters and mounts are the chart's.
config:
  outputs: |
    [OUTPUT]
        Name file
        Match kube.*
        Path /tmp
        File collected
# A busy machine exceeds the default timeouts.
livenessProbe: {timeoutSeconds: 30, failureThreshold: 30}
