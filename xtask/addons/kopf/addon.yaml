packages:
  pypi: [aiohappyeyeballs==2.7.1, aiohttp==3.14.5, aiosignal==1.4.0, attrs==26.1.0, click==8.5.1, frozenlist==1.8.0, idna==3.22,
    iso8601==2.1.0, jsonpatch==1.49, jsonpointer==3.13, kopf==1.45.2, multidict==7.3.0, propcache==0.5.4, python-json-logger==4.2.0,
    pyyaml==6.0.5, typing_extensions==4.16.0, yarl==1.25.1]
images:
  kopf:1.45.2:
    files:
      /opt/python: pypi:.
      /opt/greeter.py: here:greeter.py
    entrypoint: [python3, -m, kopf, run, --standalone, --namespace=kopf, /opt/greeter.py]
    env: {PYTHONPATH: /opt/python}
known:
- pattern: 'Request attempt #[0-9]+/[0-9]+ failed; will retry.*(ClientConnectorError|ClientOSError|ServerDisconnectedError)'
  reason: The client reached the killed member.
  phase: after
- pattern: 'will retry: GET \S+/apis/external.metrics.k8s.io/v1beta1 -> .*service unavailable'
  reason: Kopf discovers every API, and KEDA's is unavailable while it starts in the same cluster.
  phase: before
