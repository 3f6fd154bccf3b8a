controller:
  image: {repository: addons.test/metallb-controller, tag: '1'}
  livenessProbe: &patient {timeoutSeconds: 10, failureThreshold: 30}
  readinessProbe: *patient
speaker:
  image: {repository: addons.test/metallb-speaker, tag: '1'}
  livenessProbe: *patient
  readinessProbe: *patient
frrk8s: {enabled: false}
