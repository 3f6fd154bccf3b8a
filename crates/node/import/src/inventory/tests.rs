//! The checks, workloads and images that objects lead to.

use serde_json::{Value, json};

use super::*;

/// Returns the inventory of objects that are named `KIND NAMESPACE/NAME`.
pub(crate) fn inventory(objects: &[(&str, Value)]) -> Inventory {
    let mut inventory = Inventory::default();
    for (name, object) in objects {
        let ((kind, key), mut object) = (name.split_once(' ').unwrap(), object.clone());
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        object["metadata"]["namespace"] = namespace.into();
        object["metadata"]["name"] = name.into();
        inventory.observe(kind, &object, true);
    }
    inventory
}

pub(crate) fn balancer(app: &str, ip: &str, ports: Value) -> Value {
    json!({
        "spec": {"type": "LoadBalancer", "selector": {"app": app}, "ports": ports},
        "status": {"loadBalancer": {"ingress": [{"ip": ip}]}},
    })
}

pub(crate) fn deployment(app: &str, image: &str, policy: &str) -> Value {
    let spec = json!({"containers": [{"image": image, "imagePullPolicy": policy}]});
    json!({"spec": {"replicas": 2, "template": {"metadata": {"labels": {"app": app}}, "spec": spec}}})
}

fn owned(kind: &str, name: &str, mut object: Value) -> Value {
    object["metadata"]["ownerReferences"] = json!([{"kind": kind, "name": name, "controller": true}]);
    object
}

fn traefik() -> (&'static str, Value) {
    let ports = json!([{"name": "web", "port": 80}, {"name": "websecure", "port": 443}, {"name": "git", "port": 3000}]);
    ("Service a/traefik", balancer("traefik", "192.0.2.9", ports))
}

fn sites(objects: &[(&str, Value)]) -> Vec<String> {
    let checks = inventory(objects).checks().into_iter();
    let sites = checks.filter(|check| !check.object.starts_with("Service"));
    sites
        .map(|check| format!("{} {}", check.target, check.shown_endpoints()))
        .collect()
}

#[test]
fn ingress_is_probed_at_its_status_or_else_at_its_controller() {
    let ingress = |ip: &str| {
        let rules = json!([{"host": "*.x.test", "http": {"paths": [{"path": "/a(/|$)"}]}}]);
        let status = json!({"loadBalancer": {"ingress": [{"ip": ip}]}});
        (
            "Ingress a/site",
            json!({"spec": {"ingressClassName": "traefik", "rules": rules}, "status": status}),
        )
    };
    for (reported, probed) in [
        ("192.0.2.1", "192.0.2.1"),
        ("127.0.0.1", "192.0.2.9"),
        ("", "192.0.2.9"),
    ] {
        assert_eq!(
            sites(&[traefik(), ingress(reported)]),
            [
                format!("http://engenho-verify.x.test/a {probed}:80"),
                format!("https://engenho-verify.x.test/a {probed}:443")
            ]
        );
    }
}

#[test]
fn ingress_route_is_probed_at_its_entry_points() {
    let route = |entry: &str, rule: &str| {
        (
            "IngressRoute a/site",
            json!({"spec": {"entryPoints": [entry], "routes": [{"match": rule}]}}),
        )
    };
    assert_eq!(
        sites(&[traefik(), route("websecure", "Host(`x.test`)")]),
        ["http://x.test/ 192.0.2.9:80", "https://x.test/ 192.0.2.9:443"]
    );
    assert_eq!(
        sites(&[traefik(), route("git", "PathPrefix(`/g`)")]),
        ["http://*/g at git 192.0.2.9:3000"]
    );
    assert_eq!(
        sites(&[traefik(), route("web", "HostRegexp(`.+`)")]),
        ["HostRegexp none"]
    );
}

#[test]
fn http_route_is_probed_at_the_listeners_that_match_it() {
    let listeners = json!([
        {"name": "a", "protocol": "HTTPS", "port": 8443, "hostname": "*.x.test"},
        {"name": "b", "protocol": "HTTP", "port": 80, "hostname": "other.test"},
    ]);
    let route =
        json!({"spec": {"parentRefs": [{"name": "g", "namespace": "b"}], "hostnames": ["w.x.test"], "rules": [{}]}});
    for (class, port) in [("engenho", 8443), ("traefik", 443)] {
        let status = json!({"addresses": [{"value": "192.0.2.9"}]});
        let gateway = json!({"spec": {"gatewayClassName": class, "listeners": listeners}, "status": status});
        assert_eq!(
            sites(&[traefik(), ("Gateway b/g", gateway), ("HTTPRoute a/site", route.clone())]),
            [format!("https://w.x.test/ 192.0.2.9:{port}")]
        );
    }
}

#[test]
fn readiness_counts_pods_and_images_include_those_of_operators() {
    let pod = |image: &str, ready: &str| {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        json!({"spec": {"containers": [{"image": image}]}, "status": {"conditions": conditions}})
    };
    let mut web = deployment("web", "web:2", "Always");
    web["status"]["readyReplicas"] = 2.into();
    let found = inventory(&[
        ("Deployment a/web", web),
        (
            "ReplicaSet a/web-1",
            owned("Deployment", "web", deployment("web", "web:1", "")),
        ),
        (
            "ReplicaSet a/web-2",
            owned("Deployment", "web", deployment("web", "web:2", "")),
        ),
        ("Pod a/web-2-a", owned("ReplicaSet", "web-2", pod("web:2", "True"))),
        ("Pod a/web-2-b", owned("ReplicaSet", "web-2", pod("web:2", "False"))),
        ("Pod a/db-1", owned("Cluster", "db", pod("x.test/db", "True"))),
    ]);
    let counts = |all: BTreeMap<String, Readiness>| {
        Vec::from_iter(
            all.iter()
                .map(|(name, pods)| format!("{name} {}/{}", pods.ready, pods.desired)),
        )
    };
    assert_eq!(counts(found.workloads()), ["Cluster a/db 1/1", "Deployment a/web 1/2"]);
    assert_eq!(counts(found.reported_workloads())[1], "Deployment a/web 2/2");
    assert_eq!(
        Vec::from_iter(found.images().into_keys()),
        ["docker.io/library/web:2", "x.test/db:latest"]
    );
    assert_eq!(Vec::from_iter(found.images()["x.test/db:latest"].namespaces()), ["a"]);
}

#[test]
fn registry_inside_the_cluster_is_recognised_by_each_kind_of_address() {
    let mut registry = balancer("registry", "192.0.2.8", json!([{"port": 5000, "nodePort": 32000}]));
    registry["spec"]["clusterIPs"] = json!(["10.43.0.5"]);
    let found = inventory(&[
        traefik(),
        ("Service b/registry", registry),
        ("Ingress b/git", json!({"spec": {"rules": [{"host": "git.x.test"}]}})),
    ]);
    for inside in [
        "localhost:32000",
        "192.0.2.8",
        "10.43.0.5:5000",
        "registry.b.svc.cluster.local",
        "nas.lan:5000",
    ] {
        assert_eq!(
            found.server_of(inside).as_deref(),
            Some("Service b/registry"),
            "{inside}"
        );
    }
    assert_eq!(found.server_of("git.x.test").as_deref(), Some("Ingress b/git"));
    for outside in [
        "docker.io",
        "ghcr.io:443",
        "localhost",
        "192.0.2.7:5000",
        "registry.b.example",
    ] {
        assert_eq!(found.server_of(outside), None, "{outside}");
    }
}
