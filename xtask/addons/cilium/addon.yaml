flags:
- --api=0.0.0.0:6444
- --cni=/etc/cni/net.d
- --disable=proxy,network-policy,load-balancer
- --taint=node.cilium.io/agent-not-ready=true:NoExecute
alone: true
chart: cilium
namespace: kube-system
pods: [kube-system/cilium-]
packages:
  conda: [coredns=1.8.4]
  debian: [clang-19, containernetworking-plugins, iproute2, ipset, iptables, mount]
images:
  cilium:1:
    files:
      /usr/bin/cilium-agent: programs:cilium-agent
      /usr/bin/cilium-dbg: programs:cilium-dbg
      /usr/bin/cilium-health: programs:cilium-health
      /usr/bin/cilium-health-responder: programs:cilium-health-responder
      /opt/cni/bin/cilium-cni: programs:cilium-cni
      /var/lib/cilium/bpf: programs:cilium/bpf
      /init-container.sh: programs:cilium/init-container.sh
      /install-plugin.sh: programs:cilium/install-plugin.sh
      /cni-uninstall.sh: programs:cilium/cni-uninstall.sh
      /cni/loopback: debian:usr/lib/cni/loopback
      /usr/bin/clang: debian:usr/lib/llvm-19/bin/clang
      /usr/sbin/ip: debian:bin/ip
      /usr/sbin/ipset: debian:usr/sbin/ipset
      /usr/sbin/iptables: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/iptables-save: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/iptables-restore: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/ip6tables: debian:usr/sbin/xtables-nft-multi
      /usr/lib/x86_64-linux-gnu/xtables: debian:usr/lib/x86_64-linux-gnu/xtables
  cilium-operator:1:
    files: {/usr/bin/cilium-operator-generic: 'programs:cilium-operator-generic'}
  # The members' DNS pods run it.
  coredns/coredns:v1.12.1:
    files: {/coredns: 'conda:bin/coredns'}
    entrypoint: [/coredns]
known:
- pattern: 'Error initially creating lease lock.*already exists'
  reason: The agents race to create a Lease.
- pattern: '(retrieving (lease|resource) lock|Failed to update lease).*(connection refused|context deadline exceeded|object has been modified)'
  reason: Each pod uses its own host's member. The one that was killed misses renewals, and the others race for its Leases.
  phase: after
- pattern: 'dial tcp 127.0.0.1:6444: connect: connection refused'
  reason: The pod's own member was killed.
  phase: after
