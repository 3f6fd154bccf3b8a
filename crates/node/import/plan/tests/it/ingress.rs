//! Ingress controllers that are kept, the addresses of sites, and software that cannot work here.

use engenho_import_plan::{Finding, Report, Severity};

use super::{import, target};

const PACKAGED: &str = r#"
~finalizer-removed!packaged-traefik HelmChart.helm.cattle.io kube-system/traefik STATIC,
  finalizers: [wrangler.cattle.io/on-helm-chart-remove],
  annotations: {objectset.rio.cattle.io/owner-gvk: 'k3s.cattle.io/v1, Kind=Addon', objectset.rio.cattle.io/owner-name: traefik}
copy HelmChart.helm.cattle.io kube-system/traefik-crd STATIC
copy HelmChart.helm.cattle.io kube-system/gateway-api-crd STATIC
copy HelmChartConfig.helm.cattle.io kube-system/traefik spec: {valuesContent: VALUES}
copy ServiceAccount kube-system/traefik RELEASE
copy ConfigMap kube-system/owned ownerReferences: [{uid: ServiceAccount-traefik}]
copy Deployment kube-system/traefik RELEASE, spec: {replicas: 0}
copy Secret kube-system/sh.helm.release.v1.traefik-crd.v1 type: helm.sh/release.v1, labels: {name: traefik-crd}
-replaced Job kube-system/helm-install-traefik labels: {helmcharts.helm.cattle.io/chart: traefik}
~address-reset!load-balancer Service kube-system/traefik RELEASE, spec: {type: LoadBalancer, ports: [{port: 80}]}, SERVED
~load-balancer-pending!load-balancer-pending Service a/rival spec: {type: LoadBalancer, ports: [{port: 80}]}
copy IngressClass traefik RELEASE, spec: {controller: traefik.io/ingress-controller}
copy GatewayClass.gateway.networking.k8s.io traefik RELEASE
copy CRD gatewayclasss.gateway.networking.k8s.io
copy Ingress a/web spec: {ingressClassName: traefik}, annotations: {refused: x}, SERVED
copy Ingress a/classless SERVED
copy CRD middlewares.traefik.io
copy Middleware.traefik.io a/login"#;

fn expand(text: &str) -> String {
    text.replace("STATIC", "spec: {chart: 'https://%{KUBERNETES_API}%/static/t.tgz'}")
        .replace(
            "RELEASE",
            "annotations: {meta.helm.sh/release-name: traefik, meta.helm.sh/release-namespace: kube-system}",
        )
        .replace("SERVED", "status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}")
        .replace("RUNS", "spec: {template: {spec: {containers: [{image:")
}

#[test]
fn packaged_traefik_is_copied_and_approved() {
    let patches = |values: &str| {
        let target = target("- Node n1 status: {addresses: [{address: 192.0.2.1}]}");
        let text = expand(PACKAGED).replace("VALUES", values);
        import("v1.36.1+k3s1", Some(target), &text).0.patches()
    };
    let first = patches("a");
    let names = Vec::from_iter(first.iter().filter_map(|(path, _)| path.rsplit('/').next()));
    assert_eq!(names, ["engenho", "gateway-api-crd", "traefik", "traefik-crd"]);
    assert_eq!(first, patches("a"));
    assert_ne!(first[2], patches("b")[2]);
}

#[test]
fn packaged_traefik_without_a_workload_reports_sites_and_address() {
    let text = "
-replaced HelmChart.helm.cattle.io kube-system/traefik STATIC
copy Deployment m/controller RUNS metallb/controller}]}}}
-replaced!address-lost Service kube-system/traefik RELEASE, SERVED
~address-reset!address-lost!ingress-changes Ingress a/classless SERVED";
    import("v1.36.1+k3s1", None, &expand(text));
}

#[test]
fn report_names_every_ingress_that_changes() {
    let mut report = Report::default();
    for number in 0..20 {
        let finding = Finding::new(Severity::Warning, "ingress-changes", "", "");
        report.add_for(finding, &format!("Ingress a/site-{number}"));
    }
    assert!(report.to_string().contains("a/site-19"));
}

#[test]
fn microk8s_ingress_keeps_its_host_ports_and_classless_ingresses() {
    let text = "
copy DaemonSet ingress/nginx-ingress-microk8s-controller RUNS 'registry.k8s.io/ingress-nginx/controller:v1', ports: [{hostPort: 80}]}]}}}
copy ConfigMap ingress/nginx-ingress-tcp-microk8s-conf data: {'22': a/git}
copy ClusterRoleBinding nginx-ingress-microk8s
copy Ingress a/web annotations: {kubernetes.io/ingress.class: public, refused: x}
copy Ingress a/classless SERVED
~load-balancer-pending!load-balancer-pending Service a/rival spec: {type: LoadBalancer, ports: [{port: 80}]}";
    let (plan, _) = import("v1.36.1", None, &expand(text));
    assert!(plan.patches()[0].0.ends_with("/ingressclasses/engenho"));
}

#[test]
fn kube_vip_and_cilium_keep_their_addresses_unless_service_lb_runs() {
    let kube_vip = "copy!kube-vip DaemonSet kube-system/vip RUNS ghcr.io/kube-vip/kube-vip, env: [{name: svc_enable, value: 'true'}]}]}}}";
    let cilium = "copy CRD ciliumloadbalancerippools.cilium.io\ncopy CiliumLoadBalancerIPPool.cilium.io lan";
    let kept = "~own-load-balancer Namespace kube-system\ncopy Service a/lb SERVED";
    let lost = "copy Namespace kube-system
-replaced DaemonSet kube-system/svclb-lb labels: {svccontroller.k3s.cattle.io/svcname: lb}
~address-reset!address-lost!load-balancer Service a/lb SERVED";
    for balancer in [kube_vip, cilium] {
        for rest in [kept, lost] {
            import("v1.36.1+k3s1", None, &expand(&format!("{balancer}\n{rest}")));
        }
    }
}

#[test]
fn software_that_depends_on_the_source_is_reported() {
    let text = "
copy CRD plans.upgrade.cattle.io
-source-upgrade!source-upgrade Plan.upgrade.cattle.io a/server spec: {upgrade: {image: rancher/k3s-upgrade}}
-source-upgrade!source-upgrade Job a/apply labels: {upgrade.cattle.io/plan: server}, RUNS 'rancher/k3s-upgrade:v1'}]}}}
copy!upgrade-plan Plan.upgrade.cattle.io a/apt spec: {upgrade: {image: ubuntu}}
copy CRD cephclusters.ceph.rook.io
copy!rook CephCluster.ceph.rook.io a/ceph
copy!talos-api Deployment a/script RUNS alpine, volumeMounts: [{mountPath: /var/run/secrets/talos.dev}]}]}}}
copy!needs-containerd DaemonSet a/spegel RUNS 'ghcr.io/spegel-org/spegel@sha256:0'}]}}}";
    import("v1.36.1+k3s1", None, &expand(text));
}
