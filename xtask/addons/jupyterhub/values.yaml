hub:
  image: {name: addons.test/jupyterhub, tag: 5.5.0}
  services: {check: {admin: true, apiToken: token-of-the-check}}
  config:
    JupyterHub: {db_url: 'sqlite:////srv/jupyterhub/hub.sqlite'}
    KubeSpawner: {working_dir: /home, http_timeout: 300}
  # The hub exits if the proxy starts late.
  initContainers:
  - {name: wait, image: 'addons.test/client:1', command: [sh, -c, 'until curl -sm 5 proxy-api:8001; do sleep 2; done'],
    securityContext: {runAsUser: 65534}}
proxy:
  service: {type: ClusterIP}
  chp:
    image: {name: addons.test/configurable-http-proxy, tag: 5.1.0}
    command: [/opt/node_modules/.bin/configurable-http-proxy]
singleuser:
  image: {name: addons.test/jupyterhub, tag: 5.5.0}
  uid: 65534
  storage: {homeMountPath: /home}
  cloudMetadata: {blockWithIptables: false}
scheduling: {userScheduler: {enabled: false}, userPlaceholder: {enabled: false}}
prePuller: {hook: {enabled: false}, continuous: {enabled: false}}
