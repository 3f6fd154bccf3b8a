//! Node IPAM, ServiceCIDRs, and the endpoints of the Service `kubernetes`.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use engenho_controller_testing::{condition, member, until};
use revoada_core::Role;
use serde_json::{Value, json};

use crate::it::{node, settled, world};

const RANGES: &str = "/apis/networking.k8s.io/v1/servicecidrs";

#[tokio::test(start_paused = true)]
async fn each_node_gets_a_distinct_pod_cidr() {
    let (world, term) = world(vec![], 5).await;
    for number in 6..=20 {
        node(&world, number).await;
    }
    let blocks = until("a block for each node", || async {
        let nodes = world.list("/api/v1/nodes").await;
        let blocks = nodes.iter().filter_map(|node| {
            let block = node["spec"]["podCIDR"].as_str()?;
            assert_eq!(node["spec"]["podCIDRs"], json!([block]));
            Some(block.to_owned())
        });
        let blocks: Vec<String> = blocks.collect();
        (blocks.len() == 20).then_some(blocks)
    })
    .await;
    assert!(
        blocks
            .iter()
            .all(|block| block.starts_with("10.244.") && block.ends_with(".0/24"))
    );
    assert_eq!(blocks.iter().collect::<BTreeSet<_>>().len(), 20);
    settled(&world, &term).await;
    term.stop().await;
}

#[tokio::test(start_paused = true)]
async fn kubernetes_service_has_endpoints() {
    let (world, term) = world(vec![member(1, Role::Voter), member(2, Role::Worker)], 0).await;
    let slice = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
    let found = world.wait_for(slice, "the slice", |_| true).await;
    assert_eq!(
        found["metadata"]["labels"],
        json!({"kubernetes.io/service-name": "kubernetes"})
    );
    assert_eq!(
        found["ports"],
        json!([{"name": "https", "port": 6443, "protocol": "TCP"}])
    );
    let addresses = |subsets: &Value| -> Vec<String> {
        let all = subsets[0]["addresses"].as_array().into_iter().flatten();
        all.filter_map(|address| address["ip"].as_str().map(str::to_owned))
            .collect()
    };
    let path = "/api/v1/namespaces/default/endpoints/kubernetes";
    world
        .wait_for(path, "one address", |endpoints| {
            addresses(&endpoints["subsets"]) == ["10.0.0.1"]
        })
        .await;
    world.members.change(|members| members[1].role = Role::Standby);
    world
        .wait_for(path, "both addresses", |endpoints| {
            addresses(&endpoints["subsets"]) == ["10.0.0.1", "10.0.0.2"]
        })
        .await;
    let revision = settled(&world, &term).await;
    world
        .members
        .change(|members| members[0].liveness_since_unix_ms += 1000);
    assert_eq!(settled(&world, &term).await, revision);
    let slices = world
        .list("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices")
        .await;
    assert_eq!(slices.len(), 1, "they are not mirrored");
    term.stop().await;
}

#[tokio::test]
async fn service_cidr_is_kept_while_its_ips_are_in_use() {
    let (world, term) = world(vec![], 0).await;
    let path = format!("{RANGES}/kubernetes");
    let ready = |status: &'static str| move |range: &Value| condition(range, "Ready")["status"] == status;
    let range = world.wait_for(&path, "the default range", ready("True")).await;
    assert_eq!(range["spec"]["cidrs"], json!(["10.96.0.0/16"]));
    assert_eq!(
        range["metadata"]["finalizers"],
        json!(["networking.k8s.io/service-cidr-finalizer"])
    );

    // The Service `kubernetes` has an IP in this range.
    assert_eq!(world.send("DELETE", &path, Value::Null).await.0, 200);
    let range = world.wait_for(&path, "the Terminating condition", ready("False")).await;
    assert_eq!(condition(&range, "Ready")["reason"], "Terminating");
    let wider = json!({"metadata": {"name": "wider"}, "spec": {"cidrs": ["10.96.0.0/12"]}});
    world.create(RANGES, wider).await;
    world.clock.0.fetch_add(11_000, Ordering::SeqCst);
    // Advancing the test clock requeues nothing, so trigger a reconcile with another change.
    world
        .patch(&format!("{RANGES}/wider"), json!({"metadata": {"labels": {"a": "b"}}}))
        .await;
    let uid = range["metadata"]["uid"].clone();
    world
        .wait_for(&path, "a new default range", |range| range["metadata"]["uid"] != uid)
        .await;
    term.stop().await;
}
