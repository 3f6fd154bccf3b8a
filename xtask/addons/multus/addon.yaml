manifests: [multus-cni/deployments/multus-daemonset.yml]
namespace: kube-system
pods: [kube-system/kube-multus-]
flags: [--cni=chained]
packages:
  debian: [containernetworking-plugins]
images:
  multus-cni:v4.3.0:
    files:
      /install_multus: programs:install_multus
      /thin_entrypoint: programs:thin_entrypoint
      /usr/src/multus-cni/bin/multus: programs:multus
      /usr/src/multus-cni/bin/passthru: programs:passthru-cni
      /plugins/host-local: debian:usr/lib/cni/host-local
      /plugins/macvlan: debian:usr/lib/cni/macvlan
    replaces: [ghcr.io/k8snetworkplumbingwg/multus-cni]
errors: ['^failed ']
