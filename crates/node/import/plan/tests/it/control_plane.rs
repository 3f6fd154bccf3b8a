//! Addresses of the source's control plane.

use engenho_import_plan::Plan;

use super::{check_annotations, import, parse, survey};

/// Returns the remedies for the API's address in one object.
fn remedies(object: &str) -> String {
    let mut entries = parse(&format!(
        "_ Node n1 status: {{addresses: [{{type: InternalIP, address: 192.0.2.1}}]}}
_ Service default/kubernetes spec: {{clusterIPs: [10.43.0.1]}}
_ {object}"
    ));
    let plan = Plan::new(survey("v1.36.1", &entries), None, check_annotations);
    let (mut entry, mut report) = (entries.pop().unwrap(), plan.report());
    plan.decide(&entry.resource, &mut entry.object, &mut report);
    let found = report.findings().filter(|finding| finding.code == "api-address");
    found.map(|finding| finding.remedy.as_str()).collect()
}

fn daemon_set(image: &str, env: &str) -> String {
    format!("DaemonSet a/b spec: {{template: {{spec: {{containers: [{{image: {image}, env: [{env}]}}]}}}}}}")
}

#[test]
fn address_of_the_api_gets_the_flags_that_serve_it() {
    for (host, port, flags) in [
        ("127.0.0.1", 6443, ""),
        ("192.0.2.1", 6443, ""),
        ("10.43.0.1", 443, ""),
        ("kubernetes.default.svc", 443, ""),
        ("127.0.0.1", 6444, "--api 0.0.0.0:6444"),
        ("localhost", 7445, "--api 0.0.0.0:7445 --metrics 127.0.0.1:17445"),
        ("192.0.2.9", 6443, "--tls-san 192.0.2.9"),
        ("k8s.test", 8443, "--tls-san k8s.test --api 0.0.0.0:8443"),
    ] {
        let env = format!(
            "{{name: KUBERNETES_SERVICE_HOST, value: '{host}'}}, {{name: KUBERNETES_SERVICE_PORT, value: '{port}'}}"
        );
        let calico = format!(
            "ConfigMap a/kubernetes-services-endpoint data: {{KUBERNETES_SERVICE_HOST: '{host}', KUBERNETES_SERVICE_PORT: '{port}'}}"
        );
        for object in [daemon_set("cilium/cilium", &env), calico] {
            let remedy = remedies(&object);
            let quoted = Vec::from_iter(remedy.split('`').skip(1).step_by(2));
            assert_eq!(quoted.join(" "), flags, "{object}");
        }
    }
}

#[test]
fn kube_vip_for_the_control_plane_needs_only_a_name_in_the_certificate() {
    for key in ["address", "vip_address"] {
        let env = format!("{{name: cp_enable, value: 'true'}}, {{name: {key}, value: 192.0.2.9}}");
        let object = daemon_set("ghcr.io/kube-vip/kube-vip", &env);
        assert!(remedies(&object).contains("`--tls-san 192.0.2.9`"));
        import("v1.36.1", None, &format!("copy!api-address {object}"));
        assert_eq!(remedies(&object.replace("true", "false")), "");
    }
}
