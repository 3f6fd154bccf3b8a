resources: [upstream.yaml]
namespace: flux
patches:
# A busy machine exceeds the default timeout.
- target: {kind: Deployment}
  patch: '[{"op": "add", "path": "/spec/template/spec/containers/0/livenessProbe/timeoutSeconds", "value": 30}]'
