//! The pause of a local-path volume's pods, for the last pass of its backup.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, bail};
use engenho_restic::Pause;
use tokio::task::spawn_blocking;

use super::Service;
use super::volumes::Held;
use crate::guard::{Guard, Order, Report, freezer};
use crate::protocol::move_to_sized;

/// Time for a pod to catch up with its requests, during which its probes are still excused.
const PROBE_GRACE: Duration = Duration::from_secs(1);
/// Time that a guard may take to start.
const START_GRACE: Duration = Duration::from_secs(30);
const KUBELET_POLL: Duration = Duration::from_secs(1);

/// The pods that have a volume set up.
#[derive(Default)]
struct Users {
    pod_uids: Vec<String>,
    cgroups: Vec<PathBuf>,
}

/// Thaws pods when it is dropped, in case their guard was killed.
struct Thaw<'a> {
    service: &'a Service,
    users: Users,
}

impl Drop for Thaw<'_> {
    fn drop(&mut self) {
        if let Err(error) = freezer::thaw(&self.users.cgroups) {
            tracing::error!(%error, "failed to thaw the pods of a backup");
        }
        self.service.excuse_probes(&self.users, PROBE_GRACE);
    }
}

/// Pods that are paused.
pub(super) struct Paused<'a> {
    /// `None` if no pod has a process.
    guard: Option<Guard>,
    thaw: Thaw<'a>,
    volume: &'a str,
    /// The time after which the pods go on.
    pub left: Duration,
}

impl Paused<'_> {
    /// Lets the pods go on. Returns the course of the pause and its length.
    pub(crate) async fn end(self) -> Result<(Pause, Duration)> {
        let (course, length) = match self.guard {
            None => (Pause::Held, Duration::ZERO),
            Some(guard) => match guard.finish().await? {
                Report::Paused(course, length) => (course, length),
                Report::Thawed(_) => bail!("the backup's guard process has not paused the pods"),
            },
        };
        let now = self.thaw.service.users(self.volume).await?;
        let paused = &self.thaw.users.cgroups;
        if course == Pause::Held && now.cgroups.iter().any(|cgroup| !paused.contains(cgroup)) {
            return Ok((Pause::Joined, length));
        }
        Ok((course, length))
    }
}

impl Service {
    /// The kubelet's own records decide, because the API may not show a pod's start yet, or no longer show the pod.
    async fn users(&self, volume: &str) -> Result<Users> {
        let inventory = self.node.inventory.clone();
        let volume = volume.to_owned();
        let mut users = Users::default();
        for uid in spawn_blocking(move || inventory.pods_using(&volume)).await?? {
            users.cgroups.extend(self.node.host.freezers(&uid)?);
            users.pod_uids.push(uid);
        }
        Ok(users)
    }

    fn excuse_probes(&self, users: &Users, time: Duration) {
        for uid in &users.pod_uids {
            self.node.host.excuse_probes(uid, time);
        }
    }

    /// Pauses the pods of a local-path volume for at most `limit`.
    pub(super) async fn pause<'a>(&'a self, held: &'a Held, limit: Duration) -> Result<Paused<'a>> {
        let claim = &held.claim;
        for node in Box::pin(self.sharing_nodes(held)).await? {
            let pods = self.pods(&claim.namespace, &node).await?;
            if pods.iter().any(|pod| crate::hooks::writes(pod, &claim.name)) {
                bail!(
                    "the files keep changing, and the claim's pods on node {node} cannot be paused from here: stop \
                     them for the backup, or {}",
                    move_to_sized(claim)
                );
            }
        }
        let failed = |error: anyhow::Error| {
            anyhow::anyhow!(
                "failed to pause the claim's pods ({error:#}): try again, or {}",
                move_to_sized(claim)
            )
        };
        let users = self.users(&held.volume).await.map_err(failed)?;
        self.excuse_probes(&users, START_GRACE + limit);
        let mut paused = Paused {
            guard: None,
            thaw: Thaw { service: self, users },
            volume: &held.volume,
            left: limit,
        };
        let cgroups = paused.thaw.users.cgroups.clone();
        if !cgroups.is_empty() {
            let (guard, left) = Guard::start(&Order::Pause { cgroups, limit }).await.map_err(failed)?;
            paused.guard = Some(guard);
            paused.left = left;
        }
        Ok(paused)
    }

    /// Thaws the pods that an earlier member has left paused, because it was killed together with their guard.
    pub(super) async fn thaw_leftovers(&self) {
        // The kubelet may not run yet.
        while let Err(error) = self.thaw_all().await {
            tracing::debug!(error = %format!("{error:#}"), "failed to look for paused pods; retrying");
            tokio::time::sleep(KUBELET_POLL).await;
        }
    }

    async fn thaw_all(&self) -> Result<()> {
        for held in self.directories_held().await? {
            let _no_session = self.namespace_lock(&held.claim.namespace).lock_owned().await;
            // This fails only on a kernel that cannot have frozen them.
            let _ = freezer::thaw(&self.users(&held.volume).await?.cgroups);
        }
        Ok(())
    }
}
