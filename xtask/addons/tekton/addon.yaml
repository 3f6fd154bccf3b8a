# Folders of Tekton's source. The remote resolvers are left out.
manifests: [tekton/config/100-namespace, tekton/config/300-crds, tekton/config]
namespace: tekton-pipelines
e2e: charts/tekton/examples
images:
  tekton-controller:v1.13.1:
    files: {/ko-app/controller: 'programs:tekton-controller'}
    entrypoint: [/ko-app/controller]
    user: '65532'
    replaces: ['ko://github.com/tektoncd/pipeline/cmd/controller']
  tekton-webhook:v1.13.1:
    files: {/ko-app/webhook: 'programs:tekton-webhook'}
    entrypoint: [/ko-app/webhook]
    user: '65532'
    replaces: ['ko://github.com/tektoncd/pipeline/cmd/webhook']
  tekton-events:v1.13.1:
    files: {/ko-app/events: 'programs:tekton-events'}
    entrypoint: [/ko-app/events]
    user: '65532'
    replaces: ['ko://github.com/tektoncd/pipeline/cmd/events']
  tekton-entrypoint:v1.13.1:
    files: {/ko-app/entrypoint: 'programs:tekton-entrypoint'}
    entrypoint: [/ko-app/entrypoint]
    user: '65532'
    replaces: ['ko://github.com/tektoncd/pipeline/cmd/entrypoint']
  tekton-nop:v1.13.1:
    files: {/ko-app/nop: 'programs:tekton-nop'}
    entrypoint: [/ko-app/nop]
    user: '65532'
    replaces: ['ko://github.com/tektoncd/pipeline/cmd/nop']
  tekton-workingdirinit:v1.13.1:
    files: {/ko-app/workingdirinit: 'programs:tekton-workingdirinit'}
    entrypoint: [/ko-app/workingdirinit]
    user: '65532'
    replaces: ['ko://github.com/tektoncd/pipeline/cmd/workingdirinit']
  tekton-shell:1:
    replaces: [cgr.dev/chainguard/busybox, mirror.gcr.io/alpine, mirror.gcr.io/bash, mirror.gcr.io/ubuntu]
known:
- pattern: 'webhook-certs\\" is missing \\"ca-cert.pem'
  reason: The webhook's reconcilers start together with the one that creates its certificate.
  phase: before
- pattern: '"error":"pods \\"(before|after)-(read|write)-pod\\" not found"'
  reason: The check deletes the run. Watches are not ordered, so a TaskRun can still be cached when its pod is gone.
