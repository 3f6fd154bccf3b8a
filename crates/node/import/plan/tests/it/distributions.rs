//! Each distribution's components, beside the user's objects of similar names.

use engenho_import_plan::Distribution;

use super::import;

#[test]
fn k3s_components_are_replaced_and_the_users_are_kept() {
    let text = r#"
-replaced CRD addons.k3s.cattle.io spec: {group: k3s.cattle.io}
-replaced CRD helmcharts.helm.cattle.io spec: {group: helm.cattle.io}
-replaced Addon.k3s.cattle.io kube-system/mine
-replaced ClusterRoleBinding system:k3s-controller ADDON rolebindings}
-replaced Deployment kube-system/coredns ADDON coredns}
-replaced ReplicaSet kube-system/coredns-1 ownerReferences: [{uid: Deployment-coredns, controller: true}]
~owner-removed ConfigMap kube-system/scan ownerReferences: [{uid: ReplicaSet-coredns-1, controller: true}]
-replaced ConfigMap kube-system/coredns ADDON coredns}, data: {Corefile: "forward . /etc/resolv.conf"}
copy ConfigMap kube-system/coredns-custom data: {a.override: log}
copy!local-path-script!local-path-root ConfigMap kube-system/local-path-config ADDON local-storage},
  data: {config.json: '{"nodePathMap": [{"paths": ["/var/lib/rancher/k3s/storage"]}]}', teardown: sync}
copy!path-pattern-retained StorageClass named provisioner: rancher.io/local-path, parameters: {pathPattern: '{{ .PVC.Name }}'}
copy StorageClass local-path ADDON local-storage}, provisioner: rancher.io/local-path,
  volumeBindingMode: WaitForFirstConsumer
copy Deployment kube-system/metrics-server
copy APIService v1beta1.metrics.k8s.io spec: {group: metrics.k8s.io, service: {name: metrics-server}}
~owner-removed!manifests-folder ConfigMap kube-system/mine ADDON mine},
  ownerReferences: [{apiVersion: k3s.cattle.io/v1, kind: Addon, uid: Addon-mine}]
-replaced Secret kube-system/n1.node-password.k3s
-replaced DaemonSet kube-system/svclb-web labels: {svccontroller.k3s.cattle.io/svcname: web}
-replaced HelmChart.helm.cattle.io kube-system/traefik spec: {chart: "https://%{KUBERNETES_API}%/static/t.tgz"}
-replaced!ingress-settings HelmChartConfig.helm.cattle.io kube-system/traefik
-replaced Service kube-system/traefik TRAEFIK
-derived Endpoints kube-system/traefik
-replaced Secret kube-system/sh.helm.release.v1.traefik.v1 type: helm.sh/release.v1, labels: {name: traefik}
copy Secret edge/sh.helm.release.v1.traefik.v1 type: helm.sh/release.v1, labels: {name: traefik}
~class-controller IngressClass traefik TRAEFIK, spec: {controller: traefik.io/ingress-controller}
copy!annotation-ignored!annotation-refused!ingress-changes Ingress a/web spec: {ingressClassName: traefik},
  annotations: {ignored: x, refused: z}
copy CRD middlewares.traefik.io TRAEFIK
copy!needs-traefik Middleware.traefik.io a/login
copy!policy-gateway NetworkPolicy a/web
  spec: {ingress: [{from: [{podSelector: {matchLabels: {app.kubernetes.io/name: traefik}}}]}]}
~finalizer-removed,failure-policy!helm-chart HelmChart.helm.cattle.io kube-system/db
  finalizers: [wrangler.cattle.io/on-helm-chart-remove], spec: {chart: db, failurePolicy: reinstall}
-replaced ClusterRoleBinding helm-kube-system-db
  annotations: {objectset.rio.cattle.io/owner-gvk: "helm.cattle.io/v1, Kind=HelmChart"}
copy Secret fleet/git finalizers: [wrangler.cattle.io/fleet]
copy!time-zone CronJob a/backup spec: {suspend: true, schedule: '@daily'}
"#;
    let addon = "annotations: {objectset.rio.cattle.io/owner-gvk: 'k3s.cattle.io/v1, Kind=Addon', \
        objectset.rio.cattle.io/owner-name:";
    let traefik = "annotations: {meta.helm.sh/release-name: traefik, meta.helm.sh/release-namespace: kube-system}";
    let (_, objects) = import(
        "v1.36.1+k3s1",
        None,
        &text.replace("ADDON", addon).replace("TRAEFIK", traefik),
    );
    assert_eq!(
        objects["IngressClass-traefik"]["spec"]["controller"],
        "engenho.io/gateway"
    );
}

#[test]
fn users_own_traefik_keeps_its_ingresses() {
    let text = "
copy!helm-chart HelmChart.helm.cattle.io kube-system/traefik spec: {chart: traefik}
copy Deployment kube-system/traefik spec: {template: {spec: {containers: [{image: 'registry:5000/traefik:v3'}]}}},
  annotations: {meta.helm.sh/release-name: traefik, meta.helm.sh/release-namespace: kube-system}
copy IngressClass traefik
copy Ingress a/web annotations: {refused: x}
copy CRD middlewares.traefik.io
copy Middleware.traefik.io a/login";
    let (plan, _) = import("v1.36.1+k3s1", None, text);
    assert!(plan.patches()[0].0.ends_with("/ingressclasses/engenho"));
}

#[test]
fn k3s_without_marks_is_recognised_by_names() {
    let text = "
-replaced HelmChart.helm.cattle.io kube-system/traefik spec: {chart: 'https://%{KUBERNETES_API}%/static/t.tgz'}
-replaced Deployment kube-system/local-path-provisioner
-replaced APIService v1beta1.metrics.k8s.io spec: {service: {}}
~ingress-class!ingress-changes Ingress a/old annotations: {kubernetes.io/ingress.class: traefik}
copy!ingress-class Ingress a/lost spec: {ingressClassName: haproxy}";
    let (plan, objects) = import("v1.36.1", None, text);
    assert_eq!(plan.distribution(), Distribution::K3s);
    assert_eq!(objects["Ingress-old"]["spec"]["ingressClassName"], "engenho");
}

#[test]
fn kubeadm_components_are_replaced() {
    let text = "
-replaced ConfigMap kube-system/kubeadm-config
-replaced ConfigMap kube-system/coredns
-replaced Role kube-public/kubeadm:bootstrap-signer-clusterinfo
-replaced DaemonSet kube-system/kube-proxy
-replaced ControllerRevision kube-system/kube-proxy-1 ownerReferences: [{uid: DaemonSet-kube-proxy, controller: true}]
-static-pod Pod kube-system/etcd-n1 annotations: {kubernetes.io/config.mirror: a}
-static-pod!static-pod Pod kube-system/haproxy-n1 annotations: {kubernetes.io/config.mirror: a}
copy Deployment dns/coredns
copy ClusterRole coredns annotations: {meta.helm.sh/release-name: coredns, meta.helm.sh/release-namespace: dns}
copy Deployment kube-system/metrics-server
copy!pod-network DaemonSet kube-system/calico-node spec: {template: {spec: {containers: [{image: calico/node}]}}}";
    assert_eq!(import("v1.36.1", None, text).0.distribution(), Distribution::Kubeadm);
}

#[test]
fn k0s_stacks_are_replaced() {
    let text = "
-replaced DaemonSet kube-system/kube-router labels: {k0s.k0sproject.io/stack: kuberouter}
-replaced ConfigMap kube-system/worker labels: {k0s.k0sproject.io/stack: k0s-worker-config-1.36}
-replaced!k0s-chart Chart.helm.k0sproject.io kube-system/db
copy Namespace k0s-autopilot labels: {k0s.k0sproject.io/stack: autopilot}
copy!manifests-folder Deployment kube-system/mine labels: {k0s.k0sproject.io/stack: mine}
copy Deployment kube-system/coredns";
    import("v1.36.1+k0s", None, text);
}

#[test]
fn microk8s_storage_classes_pass_to_the_built_in_provisioner() {
    let text = "
unread Node n1 labels: {microk8s.io/cluster: 'true'}
-replaced DaemonSet kube-system/calico-node spec: {template: {spec: {containers: [{image: calico/node}]}}}
copy CRD networkpolicys.crd.projectcalico.org
copy!calico-policy NetworkPolicy.crd.projectcalico.org a/deny
copy StorageClass ssd provisioner: microk8s.io/hostpath, parameters: {pvDir: /ssd},
  annotations: {storageclass.kubernetes.io/is-default-class: 'true'}";
    let (plan, _) = import("v1.36.1", None, text);
    assert!(matches!(&plan.patches()[..], [(path, _)] if path.ends_with("/storageclasses/local-path")));
}

#[test]
fn talos_components_are_replaced() {
    let text = "
unread Node n1 status: {nodeInfo: {osImage: Talos (v1.11.0)}}
-replaced DaemonSet kube-system/kube-flannel
-replaced Service default/talos labels: {provider: talos}
-replaced ClusterRoleBinding system-bootstrap-node-renewal
-replaced!talos-api ServiceAccount.talos.dev a/backup
-bootstrap Secret kube-system/bootstrap-token-abcdef type: bootstrap.kubernetes.io/token
copy Deployment kube-system/sealed-secrets";
    import("v1.36.1", None, text);
}

#[test]
fn engenho_source_keeps_settings_but_not_members() {
    let text = "
unread Member.revoada.engenho.io n1
unread Volume.storage.engenho.io v
-replaced ClusterRole system:engenho:control
-replaced ConfigMap kube-system/engenho-addresses
copy ConfigMap kube-system/engenho-gateway
copy Caixa.caixa.engenho.io a/web
copy!volume-data PersistentVolume v spec: {csi: {driver: volume.engenho.io}}";
    import("v1.36.3+engenho0.2.0", None, text);
}
