image: {registry: addons.test, repository: kube-state-metrics, tag: v2.20.0}
selfMonitor: {enabled: true}
service: {type: NodePort}
