chart: gatekeeper
namespace: gatekeeper-system
# Its webhooks intercept every write, and refuse new namespaces while it starts.
alone: true
# A folder with `test` from Gatekeeper's source.
e2e: gatekeeper-e2e
packages:
  conda: [kubernetes-client=1.34.3]
  debian: [bats]
images:
  gatekeeper:v3.21.1:
    files: {/manager: 'programs:gatekeeper'}
    entrypoint: [/manager]
  gatekeeper-crds:v3.21.1:
    files:
      /kubectl: conda:bin/kubectl
      /crds: programs:charts/gatekeeper/crds
    entrypoint: [/kubectl]
  gatekeeper-dummy-provider:v3.21.1:
    files: {/provider: 'programs:gatekeeper-dummy-provider'}
    entrypoint: [/provider]
known:
- pattern: 'failing open.*"(validation|mutation).gatekeeper.sh".*no endpoints available'
  reason: The chart registers the webhooks before their pod runs. kube-apiserver logs this too.
  log: member
  phase: before
- pattern: 'contentType=, expected application/json'
  reason: The chart's hook probes the webhook with a GET.
  phase: before
- pattern: '"cert-rotation".*the object has been modified'
  reason: Both pods create the certificate and inject it, and one loses.
  phase: before
- pattern: 'getting informer for kind.*no matches for kind \\"Ban(before|after)'
  reason: Each pod watches a template's kind at once, and retries until the audit pod has created its CRD.
- pattern: 'podstatuses.status.gatekeeper.sh .*(the object has been modified|already exists)'
  reason: Gatekeeper writes a status according to its informer cache, and retries.
- pattern: 'customresourcedefinitions.apiextensions.k8s.io ..ban(before|after).constraints.gatekeeper.sh.. already exists'
  reason: The audit pod creates a CRD again before its cache has seen it.
