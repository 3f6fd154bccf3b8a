//! The members that new copies avoid.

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
