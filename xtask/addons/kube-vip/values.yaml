image: {repository: addons.test/kube-vip, tag: '1'}
config: {address: 192.168.77.210}
env:
  port: '6444'
  cp_enable: 'true'
  cp_namespace: kube-vip
  vip_interface: eth0
  vip_leaderelection: 'true'
  svc_election: 'true'
  # It needs IPVS.
  lb_enable: 'false'
  # kube-vip exits when it loses a Lease, and the machine is slow.
  vip_leaseduration: '60'
  vip_renewdeadline: '45'
  vip_retryperiod: '5'
envValueFrom:
  vip_nodename: {fieldRef: {fieldPath: spec.nodeName}}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
      - matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
