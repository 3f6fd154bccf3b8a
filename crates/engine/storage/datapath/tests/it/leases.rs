//! The lease of an attached volume, between real data paths.

use engenho_datapath::Refusal;

use crate::cluster::{Cluster, block_on};

#[test]
fn device_of_a_node_without_a_member_has_failed_before_its_successor_opens() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    cluster.facts.guarded = true;
    cluster.create("v", &["a", "b"]);
    // It gets no further record.
    cluster.facts.nodes.get_mut("a").unwrap().alive = false;
    cluster.wish("v").attached = Some("b".into());
    cluster.until("the end of the grants", |cluster| {
        cluster.status("v", "a").needs_renewal
    });
    let refused = block_on(cluster.nodes["b"].client.open_device("v")).unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::NotReady));
    cluster.attach("v", "b");
    let old = cluster.status("v", "a");
    assert!(old.device.unwrap().failed);
    assert!(old.problem.unwrap().contains("its pods were stopped"));
}
