global: {image: {registry: addons.test}}
image:
  keda: {repository: keda}
  metricsApiServer: {repository: keda-adapter}
  webhooks: {repository: keda-admission-webhooks}
# A busy machine exceeds the default timeouts.
operator: &probes
  livenessProbe: {timeoutSeconds: 30, failureThreshold: 30}
  readinessProbe: {timeoutSeconds: 30, initialDelaySeconds: 1}
metricsServer: *probes
webhooks: *probes
http: {timeout: 30000}
