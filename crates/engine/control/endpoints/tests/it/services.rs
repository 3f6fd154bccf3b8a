//! EndpointSlices, Endpoints, mirroring and the built-in load balancer.

use engenho_controller_testing::{World, until};
use serde_json::{Value, json};

use crate::it::{node, pod, set_running, settled, wait_for_event, world};

const SERVICES: &str = "/api/v1/namespaces/ns/services";
const WEB: &str = "/api/v1/namespaces/ns/services/web";
const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/ns/endpointslices";
const ENDPOINTS: &str = "/api/v1/namespaces/ns/endpoints";

/// Builds the Service `web`. Fields of `spec` override the defaults.
fn web(spec: Value) -> Value {
    let mut all = json!({"selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]});
    for (key, value) in spec.as_object().unwrap() {
        all[key] = value.clone();
    }
    json!({"metadata": {"name": "web"}, "spec": all})
}

/// Returns the address and readiness of the endpoints in all slices.
async fn endpoints(world: &World) -> Vec<(String, bool)> {
    let slices = world.list(SLICES).await;
    let endpoints = slices
        .iter()
        .filter_map(|slice| slice["endpoints"].as_array())
        .flatten();
    let mut all: Vec<(String, bool)> = endpoints
        .map(|endpoint| {
            let address = endpoint["addresses"][0].as_str().unwrap().to_owned();
            (address, endpoint["conditions"]["ready"] == true)
        })
        .collect();
    all.sort();
    all
}

async fn has_endpoints(world: &World, what: &str, wanted: &[(&str, bool)]) {
    let wanted: Vec<(String, bool)> = wanted.iter().map(|(ip, ready)| ((*ip).to_owned(), *ready)).collect();
    until(what, || async { (endpoints(world).await == wanted).then_some(()) }).await;
}

#[tokio::test(start_paused = true)]
async fn endpoints_follow_pods() {
    let (world, term) = world(vec![], 3).await;
    world.create(SERVICES, web(json!({}))).await;
    until("a slice without endpoints", || async { world.list(SLICES).await.pop() }).await;
    for number in 1..=2 {
        pod(&world, number).await;
        set_running(&world, number, number == 1).await;
    }
    has_endpoints(&world, "both pods", &[("10.244.1.2", true), ("10.244.2.2", false)]).await;
    let slice = world.list(SLICES).await.pop().unwrap();
    assert!(slice["metadata"]["name"].as_str().unwrap().starts_with("web-"));
    assert_eq!(slice["endpoints"][0]["zone"], "odd");
    let legacy = world
        .wait_for(&format!("{ENDPOINTS}/web"), "both in Endpoints", |endpoints| {
            let subset = &endpoints["subsets"][0];
            subset["addresses"][0]["ip"] == "10.244.1.2" && subset["notReadyAddresses"][0]["ip"] == "10.244.2.2"
        })
        .await;
    assert_eq!(
        legacy["subsets"][0]["ports"],
        json!([{"port": 8080, "protocol": "TCP"}])
    );

    set_running(&world, 2, true).await;
    has_endpoints(
        &world,
        "the second to be ready",
        &[("10.244.1.2", true), ("10.244.2.2", true)],
    )
    .await;
    let now = json!({"gracePeriodSeconds": 0});
    world.send("DELETE", "/api/v1/namespaces/ns/pods/p1", now).await;
    has_endpoints(&world, "the first to be gone", &[("10.244.2.2", true)]).await;
    world.patch(WEB, json!({"spec": {"selector": {"app": "other"}}})).await;
    has_endpoints(&world, "nobody to be selected", &[]).await;
    world.patch(WEB, json!({"spec": {"selector": {"app": "web"}}})).await;
    has_endpoints(&world, "the second to be back", &[("10.244.2.2", true)]).await;

    let revision = settled(&world, &term).await;
    world
        .patch(
            "/api/v1/namespaces/ns/pods/p2",
            json!({"metadata": {"annotations": {"a": "b"}}}),
        )
        .await;
    assert_eq!(
        settled(&world, &term).await,
        revision + 1,
        "an irrelevant change must cause no write"
    );

    // External changes to a slice are reverted.
    let slice = world.list(SLICES).await.pop().unwrap();
    let path = format!("{SLICES}/{}", slice["metadata"]["name"].as_str().unwrap());
    world.patch(&path, json!({"endpoints": []})).await;
    has_endpoints(&world, "the slice to be mended", &[("10.244.2.2", true)]).await;
    world.send("DELETE", &path, Value::Null).await;
    has_endpoints(&world, "a new slice", &[("10.244.2.2", true)]).await;

    world.send("DELETE", WEB, Value::Null).await;
    until("the Endpoints to go", || async {
        world.list(ENDPOINTS).await.is_empty().then_some(())
    })
    .await;
    settled(&world, &term).await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn pods_become_endpoints_when_their_node_appears() {
    let (world, term) = world(vec![], 0).await;
    world
        .create(SERVICES, web(json!({"trafficDistribution": "PreferSameZone"})))
        .await;
    pod(&world, 1).await;
    set_running(&world, 1, true).await;
    settled(&world, &term).await;
    assert!(endpoints(&world).await.is_empty());
    node(&world, 1).await;
    has_endpoints(&world, "the pod", &[("10.244.1.2", true)]).await;
    world
        .patch(
            "/api/v1/nodes/n1",
            json!({"metadata": {"labels": {"topology.kubernetes.io/zone": "new"}}}),
        )
        .await;
    until("the new zone", || async {
        let slice = world.list(SLICES).await.pop()?;
        (slice["endpoints"][0]["hints"]["forZones"][0]["name"] == "new").then_some(())
    })
    .await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn user_managed_endpoints_are_mirrored() {
    let (world, term) = world(vec![], 0).await;
    // Endpoints may be created before their Service. Only those present when a leader starts are deleted as leftovers.
    settled(&world, &term).await;
    let written = json!({"metadata": {"name": "web"}, "subsets": [
        {"addresses": [{"ip": "192.0.2.1"}], "ports": [{"port": 5432}]},
    ]});
    world.create(ENDPOINTS, written).await;
    settled(&world, &term).await;
    assert!(endpoints(&world).await.is_empty());
    world.create(SERVICES, web(json!({"selector": null}))).await;
    has_endpoints(&world, "the mirrored address", &[("192.0.2.1", true)]).await;
    let path = format!("{ENDPOINTS}/web");
    let subsets = json!([{"notReadyAddresses": [{"ip": "192.0.2.2"}], "ports": [{"port": 5432}]}]);
    world.patch(&path, json!({"subsets": subsets})).await;
    has_endpoints(&world, "the other address", &[("192.0.2.2", false)]).await;
    let skip = json!({"endpointslice.kubernetes.io/skip-mirror": "true"});
    world.patch(&path, json!({"metadata": {"labels": skip}})).await;
    until("the mirrored slice to go", || async {
        world.list(SLICES).await.is_empty().then_some(())
    })
    .await;
    settled(&world, &term).await;
    term.stop().await;
}

fn balanced(name: &str, port: u16, spec: Value) -> Value {
    let mut service = web(spec);
    service["metadata"]["name"] = name.into();
    service["spec"]["type"] = "LoadBalancer".into();
    service["spec"]["ports"][0]["port"] = port.into();
    service
}

fn addresses(service: &Value) -> Vec<&str> {
    let ingress = service["status"]["loadBalancer"]["ingress"].as_array();
    ingress
        .into_iter()
        .flatten()
        .filter_map(|ingress| ingress["ip"].as_str())
        .collect()
}

async fn has_addresses(world: &World, name: &str, wanted: &[&str]) {
    let what = format!("{name} to have {wanted:?}");
    world
        .wait_for(&format!("{SERVICES}/{name}"), &what, |service| {
            addresses(service) == wanted
        })
        .await;
}

#[tokio::test(start_paused = true)]
async fn load_balancer_publishes_node_addresses() {
    let (world, term) = world(vec![], 3).await;
    let all = ["192.168.0.1", "192.168.0.2", "192.168.0.3"];
    world.create(SERVICES, balanced("a", 80, json!({}))).await;
    has_addresses(&world, "a", &all).await;
    wait_for_event(&world, "EnsuredLoadBalancer", "Ensured load balancer").await;

    // The port is unavailable until the first Service releases it.
    world.create(SERVICES, balanced("b", 80, json!({}))).await;
    let message = "Error syncing load balancer: the requested ports are used by other Services on all nodes";
    wait_for_event(&world, "SyncLoadBalancerFailed", message).await;
    let excluded = json!({"node.kubernetes.io/exclude-from-external-load-balancers": ""});
    world
        .patch("/api/v1/nodes/n1", json!({"metadata": {"labels": excluded}}))
        .await;
    has_addresses(&world, "a", &all[1..]).await;
    world
        .patch(&format!("{SERVICES}/a"), json!({"spec": {"type": "ClusterIP"}}))
        .await;
    has_addresses(&world, "a", &[]).await;
    has_addresses(&world, "b", &all[1..]).await;

    // `externalTrafficPolicy: Local` requires a ready Pod on the node.
    world
        .create(SERVICES, balanced("c", 81, json!({"externalTrafficPolicy": "Local"})))
        .await;
    wait_for_event(
        &world,
        "UnAvailableLoadBalancer",
        "There are no available nodes for LoadBalancer",
    )
    .await;
    pod(&world, 3).await;
    set_running(&world, 3, true).await;
    has_addresses(&world, "c", &all[2..]).await;

    // The Namespace opts out in favour of another load balancer.
    let option = json!({"metadata": {"annotations": {"engenho.io/node-load-balancer": "false"}}});
    world.patch("/api/v1/namespaces/ns", option).await;
    has_addresses(&world, "b", &[]).await;
    has_addresses(&world, "c", &[]).await;
    let other = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.7"}]}}});
    world.patch(&format!("{SERVICES}/b/status"), other).await;
    settled(&world, &term).await;
    has_addresses(&world, "b", &["192.0.2.7"]).await;
    term.stop().await;
}
