chart: keda
images:
  keda:2.20.2:
    files: {/keda: 'programs:keda'}
    user: '65532:65532'
  keda-adapter:2.20.2:
    files: {/keda-adapter: 'programs:keda-adapter'}
    user: '65532:65532'
  keda-admission-webhooks:2.20.2:
    files: {/keda-admission-webhooks: 'programs:keda-admission-webhooks'}
    user: '65532:65532'
known:
- pattern: 'validation error.*is already managed by the (ScaledObject|hpa .keda-hpa-)'
  reason: The check asks for this refusal.
- pattern: 'ENHANCE_YOUR_CALM.*too_many_pings'
  reason: The adapter pings the operator every 30 s, which is more often than the operator's gRPC server allows.
- pattern: 'cert-rotation\s+Error updating webhook with certificate.*APIService.*the object has been modified'
  reason: The operator updates the APIService from its cache while the availability condition changes, and retries.
  phase: before
