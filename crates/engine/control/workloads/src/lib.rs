//! Workload controllers: Deployment, ReplicaSet, ReplicationController, StatefulSet and DaemonSet.
//!
//! Each has a pure `plan.rs`, which computes the changes from the objects and the time, and a `mod.rs`, which performs
//! them. Shared code: adoption and release (`adoption.rs`), Pod creation and deletion (`pod_control.rs`), and
//! ControllerRevisions (`revisions/`).

mod adoption;
mod daemonset;
mod debounce;
mod deployment;
mod hash;
mod int_or_percent;
mod pod_control;
mod pods;
mod replicas;
mod revisions;
mod statefulset;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use engenho_controller_runtime::Manager;
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;

use daemonset::DaemonSets;
use deployment::Deployments;
use replicas::Replicas;
use statefulset::StatefulSets;

/// Adds the controllers of this crate.
pub fn add(manager: &mut Manager) {
    let context = manager.context().clone();
    manager.add_reconciler(Deployments::new(&context));
    manager.add_reconciler(Replicas::<ReplicaSet>::new(&context));
    manager.add_reconciler(Replicas::<ReplicationController>::new(&context));
    manager.add_reconciler(StatefulSets::new(&context));
    manager.add_reconciler(DaemonSets::new(&context));
}
