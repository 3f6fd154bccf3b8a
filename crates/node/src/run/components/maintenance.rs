//! Scheduled snapshots and rolling upgrades.

use std::path::PathBuf;
use std::sync::Arc;

use engenho_backup::Snapshots;
use engenho_upgrade::Upgrades;
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, join};

use super::Context;

/// The snapshot scheduler and the upgrade coordinator.
pub(crate) struct Maintenance {
    pub snapshots: Arc<Snapshots>,
    pub upgrades: Arc<Upgrades>,
    /// Drains, reboots and shutdowns.
    pub machines: Arc<engenho_maintenance::Maintenance>,
}

impl Maintenance {
    /// Starts the snapshot schedule, and the task that drives a rollout while this member leads.
    pub(crate) fn start(cx: &Context<'_>, machines: Arc<engenho_maintenance::Maintenance>) -> Self {
        let snapshots = Arc::new(Snapshots::new(
            cx.member.clone(),
            Arc::clone(&cx.stores),
            Arc::clone(&cx.key_store),
            cx.data_dir.path(),
            cx.config.snapshots.clone(),
        ));
        let (member, stores) = (cx.member.clone(), Arc::clone(&cx.stores));
        let operations = Arc::clone(&machines);
        let obstacle = move |name: &str| match operations.running() {
            Some(operation) => Some(format!(
                "a {0} is in progress: see `engenho {0} --watch`",
                operation.kind
            )),
            None => engenho_admin_service::restart_obstacle(&member, &stores, name),
        };
        let upgrades = Upgrades::new(cx.member.clone(), Arc::clone(&snapshots), cx.data_dir.path());
        let upgrades = Arc::new(upgrades.with_restart_obstacle(obstacle));
        let both = join(Arc::clone(&snapshots).run(), Arc::clone(&upgrades).lead());
        cx.supervise("snapshots and upgrades", both.map(drop).boxed());
        cx.supervise("undone revocations", cx.member.clone().follow_superseded());
        cx.supervise("exposed credentials", cx.member.clone().follow_expulsions());
        Self {
            snapshots,
            upgrades,
            machines,
        }
    }

    /// Takes part in rollouts while it is polled, and completes with the binary that this member must restart into.
    pub(crate) fn upgrade_restart(&self) -> LocalBoxFuture<'static, PathBuf> {
        Arc::clone(&self.upgrades).follow()
    }
}
