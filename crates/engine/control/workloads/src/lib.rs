//! Controllers that keep Pods running: Deployments, ReplicaSets, StatefulSets, DaemonSets.
//!
//! Each has a `plan.rs` that says what should be different, from objects in and with the time as an argument, and a
//! `mod.rs` that makes it so. What they share lies beside them: adopting and releasing (`claims.rs`), creating and deleting
//! Pods (`hands.rs`), and earlier templates (`revisions/`).

mod amount;
mod calm;
mod claims;
mod daemonset;
mod deployment;
mod hands;
mod hash;
mod pods;
mod replicas;
mod revisions;
mod statefulset;

use engenho_controller_runtime::Starter;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;

use daemonset::DaemonSets;
use deployment::Deployments;
use replicas::Replicas;
use statefulset::StatefulSets;

/// Adds the controllers of this crate.
pub fn add(starter: &mut Starter) {
    let frame = starter.frame().clone();
    starter.keyed(Deployments::new(&frame));
    starter.keyed(Replicas::<ReplicaSet>::new(&frame));
    starter.keyed(Replicas::<ReplicationController>::new(&frame));
    starter.keyed(StatefulSets::new(&frame));
    starter.keyed(DaemonSets::new(&frame));
}
