chart: jupyterhub
packages:
  conda: [nodejs=22]
  npm: [configurable-http-proxy@5.1.0]
  pypi: [aiohappyeyeballs==2.7.1, aiohttp==3.14.5, aiosignal==1.4.0, alembic==1.20.1, annotated-types==0.9.0, anyio==4.17.0,
    argon2-cffi-bindings==26.2.0, argon2-cffi==25.1.0, arrow==1.4.0, attrs==26.1.0, beautifulsoup4==4.15.0,
    certifi==2026.10.19.post1, certipy==0.2.3, cffi==2.1.1, charset-normalizer==3.5.3, cryptography==51.0.1, defusedxml==0.7.1,
    escapism==1.1.0, fastjsonschema==2.22.3, fqdn==1.6.0, frozenlist==1.8.0, idna==3.22, isoduration==20.11.0, jinja2==3.1.6,
    jsonpointer==3.13, jsonschema-specifications==2025.9.1, jsonschema==4.26.0, jupyter-events==0.12.1, jupyter_client==8.10.0,
    jupyter_core==5.9.1, jupyter_server==2.21.3, jupyter_server_terminals==0.5.4, jupyterhub-idle-culler==1.4.0,
    jupyterhub-kubespawner==7.1.0, jupyterhub==5.5.0, jupyterlab_pygments==0.3.0, kubernetes_asyncio==36.1.0, lark==1.3.1,
    mako==1.4.3, markupsafe==3.0.4, mistune==3.4.0, multidict==7.3.0, nbclient==0.11.0, nbconvert==7.18.0, nbformat==5.11.1,
    oauthlib==4.0.1, overrides==7.7.0, packaging==26.4, pamela==1.2.0, pandocfilters==1.5.1, platformdirs==4.16.0,
    prometheus_client==0.27.0, propcache==0.5.4, ptyprocess==0.7.0, pycparser==3.12, pycurl==7.49.1, pydantic==2.14.4,
    pydantic_core==2.50.5, pygments==2.21.1, python-dateutil==4.0.0, python-json-logger==4.2.0, python-slugify==10.0.1,
    pyyaml==6.0.5, pyzmq==27.3.0, referencing==0.37.0, requests==2.34.2, rfc3339-validator==0.1.4, rfc3986-validator==0.1.1,
    rfc3987-syntax==1.1.0, rpds-py==2026.9.1, send2trash==2.2.0, six==1.17.0, soupsieve==2.10, sqlalchemy==2.1.10,
    terminado==0.19.0, text-unidecode==1.3, tornado==6.6.2, traitlets==5.16.1, turbohtml==1.16.5, typing-inspection==0.4.5,
    typing_extensions==4.16.0, tzdata==2026.6, uri-template==1.3.0, urllib3==2.8.1, webcolors==26.12.1, websocket-client==1.9.2,
    yarl==1.25.1]
images:
  jupyterhub:5.5.0:
    files:
      /opt/python: pypi:.
      /usr/bin/jupyterhub: pypi:bin/jupyterhub
      /usr/bin/jupyterhub-singleuser: pypi:bin/jupyterhub-singleuser
      /etc/jupyterhub.py: here:config.py
    entrypoint: [env]
    env: {PYTHONPATH: /opt/python}
  configurable-http-proxy:5.1.0:
    files:
      /usr/bin/node: conda:bin/node
      /opt/node_modules: npm:node_modules
    entrypoint: [/opt/node_modules/.bin/configurable-http-proxy]
    env: {OPENSSL_CONF: /dev/null}
known:
- pattern: 'ServerApp\] received signal 15, stopping'
  reason: The check stops the user's server.
- pattern: 'Error when watching resources, retrying in 0\.[248]s'
  reason: The killed member served this watch.
  phase: after
