//! The members that new copies avoid, and the rebalancing of copies.

use engenho_controller_runtime::Members;
use engenho_controller_testing::health_with;
use revoada_core::Class;
use revoada_core::health::Cause;
use serde_json::json;

use crate::it::world::Cluster;

async fn nodes_of_new_claim(cluster: &Cluster, claim: &str) -> String {
    cluster.settle().await;
    let name = cluster.claim(claim, "replicated", json!({})).await.unwrap();
    cluster.volume(&name).await.replica_nodes().join(" ")
}

#[tokio::test(start_paused = true)]
async fn new_copies_avoid_an_unhealthy_member() {
    let cluster = Cluster::new().await;
    let members = &cluster.world.members;
    members.set_health(health_with(&members.nodes(), &[("n2", Cause::NetworkLossy)]));
    for claim in ["a", "b"] {
        assert_eq!(nodes_of_new_claim(&cluster, claim).await, "n1 n3");
    }
}

#[tokio::test(start_paused = true)]
async fn new_copies_go_to_the_class_node_only_if_control_members_do_not_suffice() {
    let cluster = Cluster::new().await;
    cluster.world.members.change(|all| all[1].class = Class::Node);
    for claim in ["a", "b"] {
        assert_eq!(nodes_of_new_claim(&cluster, claim).await, "n1 n3");
    }
    cluster.cordon("n3", true).await;
    assert_eq!(nodes_of_new_claim(&cluster, "c").await, "n1 n2");
}

#[tokio::test(start_paused = true)]
async fn copies_spread_to_a_node_that_returns_and_then_rest() {
    let cluster = Cluster::new().await;
    cluster.cordon("n3", true).await;
    for claim in ["a", "b", "c"] {
        assert_eq!(nodes_of_new_claim(&cluster, claim).await, "n1 n2");
    }
    let ready = json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}});
    for node in ["n1/status", "n2/status", "n3/status"] {
        cluster.patch("/api/v1/nodes", node, ready.clone()).await;
    }
    cluster.cordon("n3", false).await;
    let copies_on_n3 = async || {
        let volumes = cluster.volumes().await;
        assert!(volumes.iter().all(|volume| volume.in_sync_nodes().len() == 2));
        volumes.iter().filter(|it| it.in_sync_nodes().contains(&"n3")).count()
    };
    cluster.pass(20).await;
    assert_eq!(copies_on_n3().await, 0);
    for _ in 0..6 {
        cluster.pass(15).await;
    }
    // The primaries' copies on n1 stay, and n2 now has only one more than n3.
    assert_eq!(copies_on_n3().await, 1);
    let revision = cluster.revision();
    cluster.pass(900).await;
    assert_eq!(cluster.revision(), revision);
}
