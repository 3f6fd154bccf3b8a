flags: ['--disable=dns,load-balancer,metrics-api']
chart: coredns
packages:
  conda: [coredns=1.8.4]
images:
  coredns:1.8.4:
    files:
      /coredns: conda:bin/coredns
      /Corefile: here:Corefile
    entrypoint: [/coredns]
