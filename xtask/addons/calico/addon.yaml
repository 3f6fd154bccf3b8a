flags: [--disable=network-policy, --cni=/etc/cni/net.d, --pod-cidr=10.244.0.0/16]
alone: true
manifests: [calico/calico-vxlan.yaml]
namespace: kube-system
pods: [kube-system/calico-]
packages:
  conda: [coredns=1.8.4]
  debian: [conntrack, containernetworking-plugins, iproute2, ipset, iptables, nftables]
images:
  calico-cni:1:
    files:
      /opt/cni/bin/install: programs:calico-install
      /opt/cni/bin/calico: programs:calico-cni
      /opt/cni/bin/calico-ipam: programs:calico-cni
      /opt/cni/bin/portmap: debian:usr/lib/cni/portmap
    replaces: [quay.io/calico/cni]
  calico-node:1:
    files:
      /bin/calico-node: programs:calico-node
      /usr/sbin/conntrack: debian:usr/sbin/conntrack
      /usr/sbin/ip: debian:bin/ip
      /usr/sbin/ipset: debian:usr/sbin/ipset
      /usr/sbin/iptables: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/iptables-save: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/iptables-restore: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/ip6tables-save: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/ip6tables-restore: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/ip6tables: debian:usr/sbin/xtables-nft-multi
      /usr/sbin/nft: debian:usr/sbin/nft
      /usr/lib/x86_64-linux-gnu/xtables: debian:usr/lib/x86_64-linux-gnu/xtables
    entrypoint:
    - sh
    - -ec
    - |
      calico-node -startup
      calico-node -allocate-tunnel-addrs -allocate-tunnel-addrs-run-once
      calico-node -node-services &
      FELIX_FELIXHOSTNAME=$NODENAME FELIX_DATASTORETYPE=kubernetes exec calico-node -felix
    replaces: [quay.io/calico/node]
  # The members' DNS pods run it.
  coredns/coredns:v1.12.1:
    files: {/coredns: 'conda:bin/coredns'}
    entrypoint: [/coredns]
known:
- pattern: 'failed to clean up.*stat /var/lib/calico/nodename'
  reason: Calico installs its plugin before its node has registered, and the plugin refuses every call until then.
  log: member
  phase: before
