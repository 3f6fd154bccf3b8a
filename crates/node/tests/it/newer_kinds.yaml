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
