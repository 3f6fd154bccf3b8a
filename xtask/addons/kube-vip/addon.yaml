flags: [--api=0.0.0.0:6444, --disable=load-balancer, --tls-san=192.168.77.210]
chart: kube-vip
images:
  kube-vip:1:
    files: {/kube-vip: 'programs:kube-vip'}
    entrypoint: [/kube-vip]
known:
- pattern: 'Error initially creating lease lock.*already exists'
  reason: The pods race to create a Lease.
