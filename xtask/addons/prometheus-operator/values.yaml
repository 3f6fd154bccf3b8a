fullnameOverride: stack
global: {imageRegistry: addons.test}
prometheusOperator:
  image: {repository: prometheus-operator}
  prometheusConfigReloader: {image: {repository: prometheus-config-reloader}}
  # steps.sh creates the certificate.
  admissionWebhooks: {patch: {enabled: false}, failurePolicy: IgnoreOnInstallOnly}
  livenessProbe: {timeoutSeconds: 30, failureThreshold: 30}
  readinessProbe: {timeoutSeconds: 30}
prometheus:
  prometheusSpec:
    image: {repository: operated-prometheus, tag: v2.34.0}
alertmanager: {enabled: false}
grafana: {enabled: false}
kubeStateMetrics: {enabled: false}
nodeExporter: {enabled: false}
