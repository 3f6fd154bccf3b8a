//! The plan of the change to the built-in gateway.

use std::collections::BTreeMap;

use engenho_import_plan::{Inventory, Source, Switch, Write};
use serde_json::json;

use super::{check_annotations, parse};

const TRAEFIK: &str = "
- IngressClass engenho spec: {controller: engenho.io/gateway}
- IngressClass traefik spec: {controller: traefik.io/ingress-controller}
- HelmChart.helm.cattle.io kube-system/traefik
- Node n1 labels: {node-role.kubernetes.io/control-plane: 'true'}, status: {addresses: [{address: 192.0.2.1}]}
- Deployment kube-system/traefik
  annotations: {meta.helm.sh/release-name: traefik, meta.helm.sh/release-namespace: kube-system},
  spec: {replicas: 2, template: {metadata: {labels: {app: traefik}},
    spec: {containers: [{image: traefik, args: ['--entryPoints.web.address=:8000', FLAG]}]}}}";

/// Plans the change, and checks that each object has the findings in the first word of its entry.
fn plan(text: &str) -> Switch {
    let entries = parse(&text.replace(
        "ROOT",
        "http: {paths: [{path: /, backend: {service: {name: web, port: {number: 80}}}}]}",
    ));
    let source = Source {
        resources: entries.iter().map(|entry| entry.resource.clone()).collect(),
        ..Source::default()
    };
    let mut inventory = Inventory::default();
    for resource in Inventory::reads(&source) {
        for entry in entries.iter().filter(|entry| entry.resource == *resource) {
            inventory.observe(resource, entry.object.clone());
        }
    }
    let switch = inventory.plan(check_annotations);
    let mut found = BTreeMap::<&str, Vec<&str>>::new();
    for finding in switch.report.findings() {
        for example in &finding.examples {
            found.entry(example).or_default().push(&finding.code);
        }
    }
    for entry in &entries {
        let [namespace, name] = ["namespace", "name"].map(|field| entry.object["metadata"][field].as_str().unwrap());
        let title = format!("{} {namespace}/{name}", entry.resource.kind);
        let codes = found
            .get(title.as_str())
            .map_or("-".to_owned(), |codes| codes.join(","));
        assert_eq!(codes, entry.expected, "{title}");
    }
    switch
}

#[test]
fn differences_from_traefik_are_named_for_each_route() {
    let text = "
- Ingress a/plain spec: {rules: [{host: a.test, ROOT}]}, status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}
address Ingress a/moved status: {loadBalancer: {ingress: [{ip: 192.0.2.240}]}}
redirect Ingress a/tunnel spec: {rules: [{host: b.test, ROOT}], tls: [{hosts: [b.test], secretName: b}]}
redirect Ingress a/same-host spec: {rules: [{host: b.test, ROOT}]}
plain-http Ingress a/secure spec: {rules: [{host: c.test, ROOT}]},
  annotations: {traefik.ingress.kubernetes.io/router.entrypoints: websecure}
annotation-refused,annotation-starts Ingress a/pasted annotations: {nginx.ingress.kubernetes.io/rewrite-target: /, refused: x}
- Service b/web spec: {ports: [{name: https, port: 80}]}
- NetworkPolicy b/deny
backend-tls,policy-gateway Ingress b/web spec: {ingressClassName: traefik, rules: [{host: d.test, ROOT}]}
route-stops Ingress a/lost spec: {ingressClassName: none}
route-stops IngressRoute.traefik.io a/dashboard
- GatewayClass.gateway.networking.k8s.io traefik spec: {controllerName: traefik.io/gateway-controller}
route-stops Gateway.gateway.networking.k8s.io a/web spec: {gatewayClassName: traefik}
route-stops HTTPRoute.gateway.networking.k8s.io a/on spec: {parentRefs: [{name: web}]}
- HTTPRoute.gateway.networking.k8s.io b/elsewhere spec: {parentRefs: [{name: web}]}";
    plan(&format!("{TRAEFIK}{text}"));
}

#[test]
fn shared_hosts_and_unverified_servers_are_granted_before_the_gateway_takes_over() {
    let text = "
- Namespace b annotations: {engenho.io/guest-hosts: old.test}
- Ingress a/web spec: {rules: [{host: www.test, ROOT}, {host: '*.apps.test', ROOT}, {host: own.test, ROOT}]}
- Ingress b/api spec: {rules: [{host: www.test, ROOT}, {host: b.apps.test, ROOT}]}
- Service c/web spec: {type: ExternalName, externalName: NAS.test.}
annotation-starts Ingress c/nas spec: {rules: [{host: nas.example, ROOT}]}, annotations: {
  nginx.ingress.kubernetes.io/backend-protocol: HTTPS, nginx.ingress.kubernetes.io/auth-url: 'https://sso.test:9443/v'}";
    let switch = plan(&format!("{TRAEFIK}{text}"));
    let is_grant = |write: &&Write| write.path.starts_with("/api/v1/namespaces/") && !write.path.contains("/services/");
    let granted = switch.start.iter().take_while(|write| !write.replaces).filter(is_grant);
    let granted = granted.map(|write| (write.path.clone(), write.body["metadata"]["annotations"].clone()));
    let expected = json!({
        "/api/v1/namespaces/a": {"engenho.io/guest-hosts": "www.test"},
        "/api/v1/namespaces/b": {"engenho.io/guest-hosts": "b.apps.test,old.test,www.test"},
        "/api/v1/namespaces/c": {"engenho.io/unverified-servers": "nas.test,sso.test"},
    });
    assert_eq!(serde_json::Value::from_iter(granted), expected);
    assert!(
        switch
            .undo
            .iter()
            .any(|write| write.body.to_string().contains(":\"old.test\""))
    );
}

#[test]
fn uninstalling_the_controller_is_warned_of() {
    let switch = plan(TRAEFIK);
    let found = switch.report.findings().find(|found| found.code == "class-uninstall");
    assert!(found.unwrap().remedy.contains("kubectl get ingressclass traefik "));
}

#[test]
fn loopback_address_stands_for_the_nodes() {
    let text = "
- Node worker status: {addresses: [{type: InternalIP, address: 192.0.2.2}]}
address Ingress a/web status: {loadBalancer: {ingress: [{ip: 127.0.0.1}]}}";
    let switch = plan(&format!("{TRAEFIK}{text}"));
    assert_eq!(switch.sites[0].address.as_deref(), Some("192.0.2.2"));
}

#[test]
fn flags_of_traefik_concern_every_site() {
    for (flag, code) in [
        ("web.http.redirections.entryPoint.to=websecure", "plain-http"),
        ("websecure.asDefault=true", "plain-http"),
        ("websecure.http.middlewares=a-login@kubernetescrd", "middlewares"),
        ("websecure.http.tls.certResolver=le", "certificate"),
        ("web.forwardedHeaders.trustedIPs=192.0.2.9", "settings"),
    ] {
        let traefik = TRAEFIK.replace("FLAG", &format!("'--entryPoints.{flag}'"));
        plan(&format!(
            "{traefik}\n{code} Ingress a/web spec: {{rules: [{{host: a.test, ROOT}}]}}"
        ));
    }
}

#[test]
fn each_write_is_reverted_in_the_opposite_order() {
    let service = "service-stops Service kube-system/traefik spec: {type: LoadBalancer, selector: {app: traefik}}";
    let switch = plan(&format!("{TRAEFIK}\n{service}"));
    let forward = switch.stop.iter().chain(&switch.start).map(|write| &write.path);
    assert!(forward.rev().eq(switch.undo.iter().map(|write| &write.path)));
    assert_eq!(
        Vec::from_iter(
            switch
                .undo
                .iter()
                .map(|write| write.body.get("spec").unwrap_or(&write.body["metadata"]["annotations"]))
        ),
        [
            &json!({"ingressclass.kubernetes.io/is-default-class": null}),
            &json!({"controller": "traefik.io/ingress-controller"}),
            &json!({"engenho.io/node-load-balancer": null}),
            &json!({"replicas": 2}),
            &json!({"helmcharts.helm.cattle.io/unmanaged": null}),
        ]
    );
}

#[test]
fn settings_of_ingress_nginx_are_named_and_a_second_controller_blocks() {
    let nginx = "DaemonSet ingress/nginx spec: {template: {spec: {containers: [{image: k8s/ingress-nginx/controller,
  args: ['--configmap=$(POD_NAMESPACE)/conf', --tcp-services-configmap=ingress/tcp]}]}}}";
    plan(&format!(
        "installer,route-stops {nginx}
- IngressClass engenho
- ConfigMap ingress/conf data: {{whitelist-source-range: 192.0.2.0/24}}
- ConfigMap ingress/tcp data: {{'22': a/git}}
settings,defaults Ingress a/web"
    ));
    let both = plan(&format!("{TRAEFIK}\n- {nginx}"));
    assert!(both.report.is_blocked() && both.stop.is_empty());
}
