//! Tests of the admission of Services' addresses against an API server in this process.

use std::sync::Arc;

use engenho_apimachinery::pod_grants;
use engenho_apiserver::extension::Extensions;
use engenho_apiserver::{Identity, Options, body, bootstrap, grants};
use engenho_controller_testing::World;
use serde_json::{Value, json};

use crate::addresses::admission::{ServiceAddresses, missing_address_grants};

const TEAM: &str = "/api/v1/namespaces/team";
const RBAC: &str = "rbac.authorization.k8s.io";
const NODE: &str = "192.0.2.1";
const LAN: &str = "192.0.2.53";

fn external(address: &str, port: u16) -> Value {
    json!({"externalIPs": [address], "ports": [{"port": port}]})
}

fn service(name: &str, spec: Value) -> Value {
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Returns a cluster in which each of `edit`, `admin` and `all` is a user with that role in `team`.
pub(crate) async fn cluster() -> World {
    cluster_with(|_| {}).await
}

async fn cluster_with(change: impl FnOnce(&mut Options)) -> World {
    let mut extensions = Extensions::default();
    let has_load_balancer = true;
    extensions
        .admitters
        .push(Arc::new(ServiceAddresses { has_load_balancer }));
    extensions.admitters.push(Arc::new(crate::hostless::HostlessRules));
    let world = World::with_changed_options(Vec::new(), |options| {
        options.extensions = extensions;
        change(options);
    });
    bootstrap(&world.api, None).await.unwrap();
    for name in ["team", "bank"] {
        let namespace = json!({"metadata": {"name": name}});
        world.create("/api/v1/namespaces", namespace).await;
    }
    // No controller aggregates the roles here.
    for (user, role) in [
        ("edit", "system:aggregate-to-edit"),
        ("admin", "system:aggregate-to-edit"),
        ("admin", "system:aggregate-to-admin"),
        ("all", "cluster-admin"),
    ] {
        let binding = json!({
            "metadata": {"name": format!("{user}-{role}")},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": RBAC, "kind": "User", "name": user}],
        });
        world
            .create(&format!("/apis/{RBAC}/v1/namespaces/team/rolebindings"), binding)
            .await;
    }
    let node = json!({
        "metadata": {"name": "n1"},
        "spec": {"podCIDRs": ["10.244.0.0/24"]},
        "status": {"addresses": [{"type": "InternalIP", "address": NODE}]},
    });
    world.create("/api/v1/nodes", node).await;
    world
}

/// Returns the message of the refusal, or nothing.
pub(crate) async fn send_as(world: &World, user: &str, method: &str, path: &str, sent: Value) -> String {
    let kind = if method == "PATCH" { "merge-patch+json" } else { "json" };
    let identity = Identity {
        user: user.into(),
        groups: vec!["system:authenticated".into()],
        ..Identity::default()
    };
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", format!("application/{kind}"))
        .extension(identity);
    let response = world
        .api
        .handle(request.body(body::full(sent.to_string())).unwrap())
        .await;
    let bytes = body::read(response.into_body(), 1 << 20).await.unwrap();
    let reply: Value = serde_json::from_slice(&bytes).unwrap();
    reply["message"].as_str().unwrap_or_default().to_owned()
}

#[track_caller]
fn assert_outcome(message: &str, expected: &str, case: &Value) {
    let is_expected = message.contains(expected) && message.is_empty() == expected.is_empty();
    assert!(is_expected, "{case}: expected {expected:?}, got {message:?}");
}

async fn check_creations(world: &World, cases: &[(Value, &str)]) {
    let path = format!("{TEAM}/services?dryRun=All");
    for (spec, expected) in cases {
        let message = send_as(world, "edit", "POST", &path, service("new", spec.clone())).await;
        assert_outcome(&message, expected, spec);
    }
}

pub(crate) fn annotated(name: &str, value: &str) -> Value {
    json!({"metadata": {"annotations": {name: value}}})
}

fn assigned(address: &str) -> Value {
    json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
}

fn balanced(port: u16) -> Value {
    json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": port}]})
}

#[tokio::test]
async fn tenant_gets_only_free_frontends_of_nodes_the_pool_and_grants() {
    let world = cluster().await;
    let bank = "/api/v1/namespaces/bank";
    for (name, spec) in [
        ("node", external(NODE, 81)),
        ("pool", external("192.0.2.201", 80)),
        ("granted", external("198.51.100.2", 80)),
        ("balanced", balanced(82)),
    ] {
        world.create(&format!("{bank}/services"), service(name, spec)).await;
    }
    world
        .patch(&format!("{bank}/services/balanced/status"), assigned(NODE))
        .await;
    let account = json!({"metadata": {"name": "default"}});
    world.create(&format!("{bank}/serviceaccounts"), account).await;
    let container = json!({"name": "c", "image": "i", "ports": [{"containerPort": 1, "hostPort": 83}]});
    world
        .create(
            &format!("{bank}/pods"),
            service("p", json!({"containers": [container]})),
        )
        .await;
    let other = json!({"type": "LoadBalancer", "loadBalancerClass": "a.test/b", "loadBalancerIP": LAN, "ports": [{"port": 80}]});
    let mut cases = vec![
        (
            external(LAN, 80),
            "adding 192.0.2.53:80/TCP to the annotation engenho.io/external-ips",
        ),
        (external("10.96.0.1", 443), "no Node"),
        (external("192.0.2.200", 80), "no Node"),
        (other, "no Node"),
    ];
    for (port, expected) in [
        (80, ""),
        (81, "port is in use"),
        (82, "port is in use"),
        (83, "port is in use"),
        (30_080, "node ports"),
    ] {
        cases.extend([(external(NODE, port), expected), (balanced(port), expected)]);
    }
    check_creations(&world, &cases).await;

    let settings = json!({"metadata": {"name": "engenho-addresses"}, "data": {"lb-pool": "192.0.2.200/29"}});
    world
        .create("/api/v1/namespaces/kube-system/configmaps", settings)
        .await;
    for (host, owner) in [(202, "Gateway/bank/web"), (203, "Service/team/web"), (204, "API")] {
        let annotations = json!({"engenho.io/address": format!("192.0.2.{host}"), "engenho.io/owner": owner});
        let lease =
            json!({"metadata": {"name": format!("engenho-address-192-0-2-{host}"), "annotations": annotations}});
        world
            .create("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", lease)
            .await;
    }
    let grant = annotated(
        "engenho.io/external-ips",
        "198.51.100.0/24, 192.0.2.53:80, nodes:30080/TCP",
    );
    let own_grant = send_as(&world, "all", "PATCH", TEAM, grant.clone()).await;
    assert_outcome(&own_grant, "ask an administrator", &grant);
    world.patch(TEAM, grant).await;
    let cases = [
        (external("192.0.2.200", 80), ""),
        (external("192.0.2.201", 90), "address is in use"),
        (external("192.0.2.202", 90), "address is in use"),
        (external("192.0.2.203", 90), ""),
        (external("192.0.2.204", 90), "address is in use"),
        (external("198.51.100.2", 80), "port is in use"),
        (external("198.51.100.2", 90), ""),
        (external(LAN, 80), ""),
        (external(LAN, 90), "no Node"),
        (external(NODE, 30_080), ""),
        (balanced(82), ""),
    ];
    check_creations(&world, &cases).await;
}

#[tokio::test]
async fn tenant_keeps_but_cannot_extend_what_others_wrote() {
    let world = cluster().await;
    let mut dormant = external(LAN, 80);
    dormant["type"] = "ExternalName".into();
    dormant["externalName"] = "a.test".into();
    let mut shared = balanced(80);
    shared["loadBalancerClass"] = "a.test/b".into();
    for (name, spec) in [("web", external(LAN, 80)), ("dormant", dormant), ("shared", shared)] {
        world.create(&format!("{TEAM}/services"), service(name, spec)).await;
    }
    world
        .patch(&format!("{TEAM}/services/shared/status"), assigned("192.0.2.9"))
        .await;
    let neighbour = service("web", external("192.0.2.9", 443));
    world.create("/api/v1/namespaces/bank/services", neighbour).await;
    let port = |port: u16, protocol: &str| json!({"spec": {"ports": [{"port": port, "protocol": protocol}]}});
    for (user, name, change, expected) in [
        ("edit", "web", json!({"spec": {"selector": {"a": "b"}}}), ""),
        ("edit", "web", port(81, "TCP"), "no Node"),
        ("edit", "web", port(80, "UDP"), "no Node"),
        (
            "admin",
            "web",
            json!({"spec": {"externalIPs": [LAN, "192.0.2.54"]}}),
            "192.0.2.54:80/TCP",
        ),
        (
            "edit",
            "dormant",
            json!({"spec": {"type": "ClusterIP", "externalName": null}}),
            "no Node",
        ),
        ("edit", "shared", port(81, "TCP"), ""),
        ("edit", "shared", port(443, "TCP"), "port is in use"),
        (
            "edit",
            "shared",
            json!({"spec": {"externalIPs": ["192.0.2.9"]}}),
            "no Node",
        ),
        (
            "edit",
            "shared",
            annotated("kube-vip.io/loadbalancerIPs", LAN),
            "no Node",
        ),
        ("admin", "shared/status", assigned(LAN), "cannot patch"),
        ("all", "shared/status", assigned(LAN), "no Node"),
    ] {
        let path = format!("{TEAM}/services/{name}?dryRun=All");
        assert_outcome(
            &send_as(&world, user, "PATCH", &path, change.clone()).await,
            expected,
            &change,
        );
    }
}

#[tokio::test]
async fn endpoints_of_a_tenant_lead_into_no_other_namespace() {
    let world = cluster().await;
    let account = json!({"metadata": {"name": "default"}});
    world.create(&format!("{TEAM}/serviceaccounts"), account).await;
    let pod = service("p", json!({"containers": [{"name": "c", "image": "i"}]}));
    world.create(&format!("{TEAM}/pods"), pod).await;
    let status = json!({"status": {"podIP": "10.244.0.2", "podIPs": [{"ip": "10.244.0.2"}]}});
    world.patch(&format!("{TEAM}/pods/p/status"), status).await;
    for (user, ip, expected) in [
        ("admin", LAN, "cannot create"),
        ("all", LAN, ""),
        ("all", "10.244.0.2", ""),
        ("all", "10.244.0.3", "neither outside"),
        ("all", "10.96.0.1", "neither outside"),
    ] {
        let metadata = json!({"name": "e"});
        let endpoints = json!({"metadata": metadata, "subsets": [{"addresses": [{"ip": ip}]}]});
        let slice = json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [{"addresses": [ip]}]});
        for (path, sent) in [
            ("/api/v1/namespaces/team/endpoints?dryRun=All", endpoints),
            (
                "/apis/discovery.k8s.io/v1/namespaces/team/endpointslices?dryRun=All",
                slice,
            ),
        ] {
            assert_outcome(
                &send_as(&world, user, "POST", path, sent.clone()).await,
                expected,
                &sent,
            );
        }
    }
}

#[tokio::test]
async fn upgrade_grants_exactly_the_frontends_in_use() {
    let world = cluster().await;
    let pending = annotated(pod_grants::STATE, pod_grants::PENDING);
    world.patch("/api/v1/namespaces/kube-system", pending).await;
    let mut ignored = balanced(32_400);
    ignored["loadBalancerIP"] = "192.0.2.54".into();
    for (name, spec) in [
        ("dns", external(LAN, 53)),
        ("node", external(NODE, 80)),
        ("plex", ignored.clone()),
        ("without-status", balanced(32_401)),
    ] {
        let path = format!("{TEAM}/services");
        assert_eq!(send_as(&world, "edit", "POST", &path, service(name, spec)).await, "");
    }
    world
        .patch(&format!("{TEAM}/services/plex/status"), assigned(NODE))
        .await;
    let server = world.api.loopback();
    let missing = missing_address_grants(&server, false).unwrap();
    assert_eq!(
        Vec::from_iter(missing.iter().map(|grant| grant.line.as_str())),
        [
            "namespace team: engenho.io/external-ips=192.0.2.53:53/TCP,nodes:32400/TCP,nodes:32401/TCP, \
             for the Service dns, plex, without-status"
        ]
    );
    grants::record(&server, &missing, 1).await.unwrap();
    assert_eq!(missing_address_grants(&server, false).unwrap(), []);
    check_creations(
        &world,
        &[(external(LAN, 53), ""), (ignored, ""), (external(LAN, 54), "no Node")],
    )
    .await;
}

#[tokio::test]
async fn import_grants_the_addresses_that_services_request() {
    let world = cluster().await;
    let pending = annotated(pod_grants::STATE, pod_grants::PENDING);
    world.patch("/api/v1/namespaces/kube-system", pending).await;
    let mut spec = balanced(80);
    spec["loadBalancerIP"] = "192.0.2.54".into();
    let mut web = service("web", spec);
    web["metadata"]["annotations"] = json!({"kube-vip.io/loadbalancerIPs": "192.0.2.55"});
    assert_eq!(
        send_as(&world, "edit", "POST", &format!("{TEAM}/services"), web).await,
        ""
    );
    let server = world.api.loopback();
    assert_eq!(missing_address_grants(&server, false).unwrap(), []);
    let missing = missing_address_grants(&server, true).unwrap();
    assert_eq!(
        Vec::from_iter(missing.iter().map(|grant| grant.line.as_str())),
        ["namespace team: engenho.io/external-ips=192.0.2.54:80/TCP,192.0.2.55:80/TCP, for the Service web"]
    );
}

#[tokio::test]
async fn choice_of_the_built_in_balancer_hides_no_request_to_the_administrators() {
    let world = cluster().await;
    let built_in = "engenho.io/node-load-balancer";
    world
        .patch("/api/v1/namespaces/kube-system", annotated(built_in, "false"))
        .await;
    let path = format!("{TEAM}/services?dryRun=All");
    for (address, expected) in [("", ""), (LAN, "no Node")] {
        let mut sent = service("new", balanced(8080));
        sent["metadata"]["annotations"] = json!({built_in: "true", "kube-vip.io/loadbalancerIPs": address});
        let message = send_as(&world, "edit", "POST", &path, sent.clone()).await;
        assert_outcome(&message, expected, &sent);
    }
}

#[tokio::test]
async fn tenant_gets_no_new_node_port_of_members_or_gateways() {
    const REFUSED: &str = "only an administrator may give a Service the node port";
    let world = cluster_with(|options| {
        options.node_ports = 80..=40_000;
        options.member_ports = vec![443, 31_000];
    })
    .await;
    let with_port = |port: u16| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    let mut checked = balanced(80);
    checked["loadBalancerClass"] = "a.test/b".into();
    checked["externalTrafficPolicy"] = "Local".into();
    checked["healthCheckNodePort"] = 443.into();
    let mut cases = vec![(checked, REFUSED), (with_port(30_000), "")];
    cases.extend([443, 8_443, 31_000, 32_768].map(|port| (with_port(port), REFUSED)));
    // Each pick is one that she may have.
    let many = Vec::from_iter((1..=50).map(|port| json!({"name": format!("p{port}"), "port": port})));
    cases.push((json!({"type": "NodePort", "ports": many}), ""));
    check_creations(&world, &cases).await;

    let services = format!("{TEAM}/services");
    world.create(&services, service("given", with_port(443))).await;
    for (patch, expected) in [(annotated("a", "b"), ""), (json!({"spec": with_port(80)}), REFUSED)] {
        let message = send_as(&world, "edit", "PATCH", &format!("{services}/given"), patch.clone()).await;
        assert_outcome(&message, expected, &patch);
    }
}

/// Creates and establishes a CRD of Gateway API that accepts any fields.
async fn serve_gateway_kind(world: &World, kind: &str, plural: &str, scope: &str) {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let name = format!("{plural}.{}", crate::api::GROUP);
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let crd = json!({
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {
            "group": crate::api::GROUP, "scope": scope, "names": {"kind": kind, "plural": plural},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    });
    let crd = world.create(CRDS, crd).await;
    let conditions = ["NamesAccepted", "Established"].map(|name| json!({"type": name, "status": "True"}));
    let status = json!({"status": {"acceptedNames": crd["spec"]["names"], "conditions": conditions}});
    world.patch(&format!("{CRDS}/{name}/status"), status).await;
}

#[tokio::test]
async fn node_ports_and_listeners_of_different_namespaces_stay_apart() {
    const VERSION: &str = "gateway.networking.k8s.io/v1";
    const API: &str = "/apis/gateway.networking.k8s.io/v1";
    let world = cluster_with(|options| options.node_ports = 30_000..=30_003).await;
    serve_gateway_kind(&world, "GatewayClass", "gatewayclasses", "Cluster").await;
    serve_gateway_kind(&world, "Gateway", "gateways", "Namespaced").await;
    serve_gateway_kind(&world, "ListenerSet", "listenersets", "Namespaced").await;
    let class = json!({"apiVersion": VERSION, "kind": "GatewayClass", "metadata": {"name": "engenho"},
        "spec": {"controllerName": crate::names::CONTROLLER}});
    world.create(&format!("{API}/gatewayclasses"), class).await;
    let gateway = |class: &str, port: u16| {
        let listeners = json!([{"name": "a", "port": port, "protocol": "HTTP"}]);
        json!({"apiVersion": VERSION, "kind": "Gateway", "metadata": {"name": format!("g{port}")},
            "spec": {"gatewayClassName": class, "listeners": listeners}})
    };
    let gateways = format!("{API}/namespaces/bank/gateways");
    world.create(&gateways, gateway("engenho", 30_000)).await;
    world.create(&gateways, gateway("other", 30_002)).await;
    let mut set = gateway("engenho", 30_001);
    set["kind"] = "ListenerSet".into();
    set["spec"] = json!({"parentRef": {"name": "g30000"}, "listeners": set["spec"]["listeners"]});
    world.create(&format!("{API}/namespaces/bank/listenersets"), set).await;

    let with_port = |port: u16| json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": port}]});
    let picked = |count: u16| {
        let ports = Vec::from_iter((1..=count).map(|port| json!({"name": format!("p{port}"), "port": port})));
        json!({"type": "NodePort", "ports": ports})
    };
    let cases = [
        (with_port(30_000), "only an administrator"),
        (with_port(30_001), "only an administrator"),
        (with_port(30_002), ""),
        (picked(2), ""),
        (picked(3), "range is full"),
    ];
    check_creations(&world, &cases).await;

    world
        .create(&format!("{TEAM}/services"), service("first", with_port(30_003)))
        .await;
    let (code, refusal) = world.send("POST", &gateways, gateway("engenho", 30_003)).await;
    assert!(
        code == 403 && refusal.to_string().contains("is the node port"),
        "{refusal}"
    );
    world.create(&gateways, gateway("other", 30_003)).await;
}
