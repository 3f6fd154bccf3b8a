chart: kube-prometheus-stack
packages:
  conda: [prometheus=2.34.0]
images:
  prometheus-operator:v0.87.1:
    files: {/bin/operator: 'programs:prometheus-operator'}
    entrypoint: [operator]
  prometheus-config-reloader:v0.87.1:
    files: {/bin/prometheus-config-reloader: 'programs:prometheus-config-reloader'}
  operated-prometheus:v2.34.0:
    files: {/bin/prometheus: 'conda:bin/prometheus'}
    entrypoint: [prometheus]
known:
- pattern: 'failing open.*"prometheusrule(mutate|validate).monitoring.coreos.com".*no endpoints available'
  reason: The chart creates its rules before the operator runs. kube-apiserver logs this too.
  log: member
  phase: before
