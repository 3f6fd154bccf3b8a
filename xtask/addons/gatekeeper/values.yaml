image: {repository: addons.test/gatekeeper, crdRepository: addons.test/gatekeeper-crds}
postInstall:
  labelNamespace: {image: {repository: addons.test/gatekeeper-crds}}
  probeWebhook: {image: {repository: addons.test/client, tag: '1'}, waitTimeout: 300}
replicas: 1
# A busy machine exceeds the default timeouts, and the write is then admitted unchecked.
validatingWebhookTimeoutSeconds: 15
mutatingWebhookTimeoutSeconds: 15
controllerManager: {livenessTimeout: 30, readinessTimeout: 30}
audit: {livenessTimeout: 30, readinessTimeout: 30}
# Gatekeeper's own tests expect these.
emitAdmissionEvents: true
emitAuditEvents: true
admissionEventsInvolvedNamespace: true
auditEventsInvolvedNamespace: true
mutationAnnotations: true
syncVAPEnforcementScope: true
disabledBuiltins: [http.send]
