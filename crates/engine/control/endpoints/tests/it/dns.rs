//! The Service `kube-dns`, and its pods under a network plugin that enforces policies.

use serde_json::Value;

use super::*;

const SERVICE: &str = "/api/v1/namespaces/kube-system/services/kube-dns";
const SETS: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets";
const PODS: &str = "/apis/apps/v1/namespaces/kube-system/daemonsets/engenho-dns";
const POLICY: &str = "/apis/networking.k8s.io/v1/namespaces/kube-system/networkpolicies/engenho-dns";
const PROXY_NAME: &str = "service.kubernetes.io/service-proxy-name";

/// Returns a cluster with Cilium, once it has the DaemonSet of DNS pods.
async fn with_cilium() -> (World, Term) {
    let world = World::new(Vec::new());
    engenho_apiserver::bootstrap(&world.api, None).await.unwrap();
    let term = world.run(1, |manager| engenho_endpoints::add_dns_service(manager, true));
    world.wait_for(SERVICE, "the Service", |_| true).await;
    world.settled(&term).await;
    assert_eq!(world.get(PODS).await, None);
    let spec = json!({"hostNetwork": true, "containers": [{"name": "cilium-agent", "image": "mirror.test/a"}]});
    let template = json!({"metadata": {"labels": {"a": "b"}}, "spec": spec});
    let spec = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    world
        .create(SETS, json!({"metadata": {"name": "cilium"}, "spec": spec}))
        .await;
    world
        .wait_for(SERVICE, "a selector", |it| {
            it["spec"]["selector"]["k8s-app"] == "kube-dns"
        })
        .await;
    world.wait_for(POLICY, "the policy", |_| true).await;
    world.settled(&term).await;
    (world, term)
}

#[tokio::test]
async fn node_keeps_the_address_while_no_dns_pod_is_ready() {
    let (world, _term) = with_cilium().await;
    let pods = world.get(PODS).await.unwrap();
    assert_eq!(pods["spec"]["template"]["metadata"]["labels"]["k8s-app"], "kube-dns");
    let is_local = |service: &Value| service["metadata"]["labels"][PROXY_NAME] == "engenho-dns";
    assert!(is_local(&world.get(SERVICE).await.unwrap()));
    world
        .patch(SERVICE, json!({"metadata": {"labels": {PROXY_NAME: null}}}))
        .await;
    world.wait_for(SERVICE, "the label to return", is_local).await;
}

#[tokio::test]
async fn annotation_removes_the_dns_pods() {
    let (world, term) = with_cilium().await;
    let off = json!({"metadata": {"annotations": {"engenho.io/dns-pods": "false"}}});
    world.patch(SERVICE, off).await;
    until("the pods to go", || async {
        world.get(PODS).await.is_none().then_some(())
    })
    .await;
    world.settled(&term).await;
    let service = world.get(SERVICE).await.unwrap();
    assert!(service["spec"]["selector"].is_null() && service["metadata"]["labels"][PROXY_NAME].is_string());
    assert_eq!(world.get(POLICY).await, None);
}

#[tokio::test]
async fn endpoints_go_with_the_selector() {
    const SLICES: &str = "/apis/discovery.k8s.io/v1/namespaces/kube-system/endpointslices";
    const ENDPOINTS: &str = "/api/v1/namespaces/kube-system/endpoints/kube-dns";
    let (world, term) = world(Vec::new(), 0).await;
    let service = json!({
        "metadata": {"name": "kube-dns", "labels": {PROXY_NAME: "engenho-dns"}},
        "spec": {"selector": {"k8s-app": "kube-dns"}, "ports": [{"port": 53}]},
    });
    world.create("/api/v1/namespaces/kube-system/services", service).await;
    world
        .wait_for(SLICES, "a slice", |list| list["items"][0].is_object())
        .await;
    world.wait_for(ENDPOINTS, "the Endpoints", |_| true).await;
    world.patch(SERVICE, json!({"spec": {"selector": null}})).await;
    world
        .wait_for(SLICES, "no slice", |list| list["items"][0].is_null())
        .await;
    settled(&world, &term).await;
    assert_eq!(world.get(ENDPOINTS).await, None);
}
