# The folders under `config` in each controller's source.
manifests:
- flux/source-controller/crd
- flux/source-controller/rbac
- flux/source-controller/manager
- flux/kustomize-controller/crd
- flux/kustomize-controller/rbac
- flux/kustomize-controller/manager
packages:
  debian: [git]
images:
  flux-source-controller:v1.9.1:
    files: {/bin/source-controller: 'programs:flux-source-controller'}
    entrypoint: [source-controller]
    user: '65534:65534'
    replaces: [fluxcd/source-controller]
  flux-kustomize-controller:v1.9.1:
    files: {/bin/kustomize-controller: 'programs:flux-kustomize-controller'}
    entrypoint: [kustomize-controller]
    user: '65534:65534'
    replaces: [fluxcd/kustomize-controller]
  flux-git:1:
    files:
      /usr/bin/git: debian:usr/bin/git
      /www/cgi-bin/git: debian:usr/lib/git-core/git-http-backend
    entrypoint: [sh, -c, 'httpd -p 8080 -h /www; trap exit TERM; sleep inf & wait']
    env: {GIT_PROJECT_ROOT: /tmp, GIT_HTTP_EXPORT_ALL: '1'}
