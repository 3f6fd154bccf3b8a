crds: {enabled: true, keep: false}
image: {repository: addons.test/cert-manager-controller, tag: '1'}
webhook:
  image: {repository: addons.test/cert-manager-webhook, tag: '1'}
  livenessProbe: &patient {timeoutSeconds: 10, failureThreshold: 30}
  readinessProbe: *patient
cainjector:
  image: {repository: addons.test/cert-manager-cainjector, tag: '1'}
startupapicheck: {enabled: false}
