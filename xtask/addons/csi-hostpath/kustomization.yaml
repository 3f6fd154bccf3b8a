resources: [upstream.yaml]
patches:
# The driver refuses calls in the wrong order, such as a detach before the unmount. steps.sh fills in the node.
- target: {kind: StatefulSet, name: csi-hostpathplugin}
  patch: |
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: --enable-attach}
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: --check-volume-lifecycle}
    - {op: replace, path: /spec/template/spec/containers/0/livenessProbe/periodSeconds, value: 60}
    - {op: add, path: /spec/template/spec/nodeSelector, value: {kubernetes.io/hostname: DRIVER_NODE}}
