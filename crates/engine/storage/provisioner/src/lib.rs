//! Controllers that provision, attach, grow and repair volumes.
//!
//! | module | controller |
//! |---|---|
//! | `install` | creates the CSIDriver and the StorageClasses `sized` and `replicated` |
//! | `capacity` | publishes free space as CSIStorageCapacity objects |
//! | `claims` | creates a Volume and then a PersistentVolume for a claim |
//! | `volume` | attaches a Volume, and writes the planner's record |
//! | `persistent_volumes` | applies the reclaim policy, and reports expansion and replica nodes |
//! | `deleted` | keeps, brings back and erases the data of deleted claims |
//! | `revert` | reverts a claim to a snapshot |
//! | `switch` | finishes or undoes the replacement of a claim's volume |
//! | `failover` | force-deletes the pods of a dead machine |
//! | `rollout` | moves a Deployment whose node cannot take the next pod of a rollout |
//! | `rebalance` | moves copies to a node that has returned or joined |
//! | `drain` | keeps a pod for `kubectl drain` to wait for on each node with a last good copy |

mod admission;
mod cached;
mod capacity;
mod claims;
mod cluster;
mod deleted;
mod drain;
mod failover;
mod install;
mod liveness;
mod persistent_volumes;
mod rebalance;
mod revert;
mod rollout;
mod snapshot_admission;
mod stale_claim;
mod switch;
mod volume;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

use std::sync::Arc;

use engenho_controller_runtime::Manager;

pub use admission::Admission;
pub use cached::CachedVolume;

/// Adds the controllers of this crate.
///
/// `incarnation` returns a text that changes with each restore or recovery of the cluster, or `None` while it is not
/// known. The planner distrusts a record of another incarnation.
pub fn add(manager: &mut Manager, incarnation: impl Fn() -> Option<String> + Send + Sync + 'static) {
    let cluster = Arc::new(cluster::Cluster::new(manager.context(), Box::new(incarnation)));
    manager.add_reconciler(liveness::Tracker(cluster.liveness.clone()));
    manager.add_reconciler(install::Install(cluster.clone()));
    manager.add_reconciler(capacity::Capacity(cluster.clone()));
    manager.add_reconciler(claims::Claims(cluster.clone()));
    manager.add_reconciler(volume::Volumes::new(cluster.clone()));
    // Its event handlers must see a deleted claim before the claim's volume is reclaimed.
    manager.add_reconciler(deleted::DeletedClaims::new(cluster.clone()));
    manager.add_reconciler(revert::Reverts(cluster.clone()));
    manager.add_reconciler(switch::Switches::new(cluster.clone()));
    manager.add_reconciler(persistent_volumes::PersistentVolumes(cluster.clone()));
    manager.add_reconciler(rollout::Rollouts::new(cluster.clone()));
    manager.add_reconciler(rebalance::Rebalancer::new(cluster.clone()));
    manager.add_reconciler(drain::Guards(cluster.clone()));
    manager.add_reconciler(failover::Failover::new(cluster));
}
