chart: kube-state-metrics
e2e: kube-state-metrics-e2e
images:
  kube-state-metrics:v2.20.0:
    files: {/kube-state-metrics: 'programs:kube-state-metrics'}
    entrypoint: [/kube-state-metrics]
