resources: [upstream.yaml]
patches:
- patch: |
    apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: calico-node, namespace: kube-system}
    spec:
      template:
        spec:
          # It enters the namespaces of PID 1, which is this machine's.
          initContainers: [{name: ebpf-bootstrap, $patch: delete}]
          containers:
          - name: calico-node
            env:
            - {name: CALICO_IPV4POOL_CIDR, value: 10.244.0.0/16}
            - {name: CALICO_IPV4POOL_VXLAN, value: Always}
            - {name: FELIX_USAGEREPORTINGENABLED, value: 'false'}
            - {name: FELIX_XDPENABLED, value: 'false'}
            - {name: FELIX_LOGSEVERITYSYS, value: none}
            - {name: FELIX_IPTABLESBACKEND, value: NFT}
- patch: |
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: calico-kube-controllers, namespace: kube-system}
    $patch: delete
