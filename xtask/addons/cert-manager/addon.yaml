chart: cert-manager
images:
  cert-manager-controller:1:
    files: {/controller: 'programs:cert-manager-controller'}
    entrypoint: [/controller]
    user: '1000'
  cert-manager-webhook:1:
    files: {/webhook: 'programs:cert-manager-webhook'}
    entrypoint: [/webhook]
    user: '1000'
  cert-manager-cainjector:1:
    files: {/cainjector: 'programs:cert-manager-cainjector'}
    entrypoint: [/cainjector]
    user: '1000'
known:
- pattern: 'unable to fetch associated secret.*cert-manager-webhook-ca.. not found'
  reason: The CA injector can start before the webhook has created its CA.
  phase: before
