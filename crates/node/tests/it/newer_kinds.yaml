# The built-in kinds that Kubernetes 1.34 does not serve. The fuzzers use kinds.yaml with that version.
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata:
  name: verbs-mutatingadmissionpolicy
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  matchConstraints:
    resourceRules:
    - apiGroups: [nothing.example.org]
      apiVersions: [v1]
      operations: [CREATE]
      resources: [things]
  reinvocationPolicy: Never
  mutations:
  - patchType: ApplyConfiguration
    applyConfiguration: {expression: "Object{}"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata:
  name: verbs-mutatingadmissionpolicybinding
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  policyName: verbs-mutatingadmissionpolicy
---
apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata:
  name: verbs-clustertrustbundle
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  trustBundle: "-----BEGIN CERTIFICATE-----\nMIIBeDCCAR+gAwIBAgIUHE1pxhEC59pwukW/ENp0G2l4uZIwCgYIKoZIzj0EAwIw\nETEPMA0GA1UEAwwGc2FtcGxlMCAXDTI3MDExMDAwMTcyNloYDzIxMjYxMjE3MDAx\nNzI2WjARMQ8wDQYDVQQDDAZzYW1wbGUwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC\nAAS//YO49bLUuMmGJ7ln5OiTkbV9fGwLy9mMiL6XRD8uUuoGafOwHoUnaxx8bGZj\nhseFk152MjtmB94Cz98YjXOxo1MwUTAdBgNVHQ4EFgQU/y3eNKTZo/O5A/K0mCTa\n708K/yUwHwYDVR0jBBgwFoAU/y3eNKTZo/O5A/K0mCTa708K/yUwDwYDVR0TAQH/\nBAUwAwEB/zAKBggqhkjOPQQDAgNHADBEAiAIJVa98igxoIWZdUS2rLG0fO3yunvM\ngJ6hxsvJKOmqpQIgBslrpmY6y1yM4QB6X3IGc/68FbEs/ybxcMpLOsy7i+k=\n-----END CERTIFICATE-----\n"
---
apiVersion: certificates.k8s.io/v1
kind: PodCertificateRequest
metadata:
  name: verbs-podcertificaterequest
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  signerName: example.com/signer
  podName: web
  podUID: "1"
  serviceAccountName: default
  serviceAccountUID: "2"
  nodeName: absent
  nodeUID: "3"
  stubPKCS10Request: MIG7MGICAQAwADBZMBMGByqGSM49AgEGCCqGSM49AwEHA0IABL/9g7j1stS4yYYnuWfk6JORtX18bAvL2YyIvpdEPy5S6gZp87AehSdrHHxsZmOGx4WTXnYyO2YH3gLP3xiNc7GgADAKBggqhkjOPQQDAgNJADBGAiEAqt0bmxjBTDPeSzRC0cyX3H7VrHCU1halpy5HOC3W/vkCIQCjXRVIRW+QASagDPuUo5DGSYFQFppNi1+gXfSYlDYFmw==
---
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata:
  name: verbs-devicetaintrule
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  deviceSelector: {driver: nothing.example.org}
  taint: {key: example.org/broken, effect: NoSchedule, timeAdded: "2020-02-03T04:05:06Z"}
---
apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata:
  name: verbs-storageversionmigration
  labels: {verbs: test}
  annotations: {stage: before-edit}
spec:
  resource: {group: nothing.example.org, resource: things}
