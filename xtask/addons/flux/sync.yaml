apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: app}
spec: {url: 'http://git:8080/cgi-bin/git/app', ref: {branch: main}, interval: 1h}
---
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: app}
spec:
  sourceRef: {kind: GitRepository, name: app}
  targetNamespace: flux
  interval: 1h
  retryInterval: 10s
  timeout: 5m
  prune: true
  wait: true
