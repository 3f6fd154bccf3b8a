//! QoS cgroups: the parents of the pod cgroups, whose limits follow the requests of the active pods.
//!
//! While a pod has a sized or replicated volume, `kubepods` also leaves the data path its [`reserve`].

use std::sync::Arc;
use std::time::Duration;

use engenho_mounts::{Volumes, reserve};
use engenho_podspec::cgroups::{self, CgroupValues};
use engenho_volume_api::DRIVER;
use tokio::sync::{Mutex, Notify};

use crate::blocking;
use crate::cgroups::Cgroups;
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;

/// Minimum interval between updates, because many pods may arrive at once.
const UPDATE_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Interval at which the reserve follows the memory usage outside the pods.
const RESERVE_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains the `kubepods` cgroup and the cgroups of the QoS classes.
pub(crate) struct QosCgroups {
    cgroups: Cgroups,
    node: Arc<NodeState>,
    pod_cache: Arc<PodCache>,
    volumes: Volumes,
    is_stale: Notify,
    /// Locked during an update.
    last: Mutex<Update>,
}

/// The outcome of an update.
#[derive(Default)]
struct Update {
    limit_for_reserve: Option<i64>,
    has_failed: bool,
}

impl QosCgroups {
    pub(crate) fn new(cgroups: Cgroups, node: Arc<NodeState>, pod_cache: Arc<PodCache>, volumes: Volumes) -> Self {
        Self {
            cgroups,
            node,
            pod_cache,
            volumes,
            is_stale: Notify::new(),
            last: Mutex::default(),
        }
    }

    /// Schedules an update, after a pod was added, resized or released.
    pub(crate) fn request_update(&self) {
        self.is_stale.notify_one();
    }

    /// Schedules an update for a pod whose volumes are set up. If it needs the reserve, that is made before it can write.
    pub(crate) async fn prepare_for_pod(&self, uid: &str) {
        if self.volumes.pod_uses_driver(uid, DRIVER) {
            self.update_reserve().await;
        }
        self.request_update();
    }

    /// Updates the cgroups if the reserve needs another limit than they have.
    async fn update_reserve(&self) {
        let limit = self.limit_for_reserve().await;
        let last = self.last.lock().await;
        if last.limit_for_reserve != limit || (last.has_failed && limit.is_some()) {
            drop(last);
            self.update().await;
        }
    }

    /// Runs the requested updates until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        loop {
            let has_reserve = self.last.lock().await.limit_for_reserve.is_some();
            tokio::select! {
                () = self.is_stale.notified() => self.update().await,
                () = tokio::time::sleep(RESERVE_INTERVAL), if has_reserve => self.update_reserve().await,
            }
            tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
        }
    }

    /// Creates or updates the cgroups now.
    pub(crate) async fn update(&self) {
        let mut last = self.last.lock().await;
        let limit = self.limit_for_reserve().await;
        let settings = self.node.settings();
        let views = self.pod_cache.active();
        let mut tiers = cgroups::tiers(views.iter().map(|view| &*view.allocated), &settings);
        if let Some((name, values)) = tiers.first_mut()
            && limit.is_some()
        {
            let lowered = CgroupValues {
                memory_bytes: values.memory_bytes.take().into_iter().chain(limit).min(),
                ..CgroupValues::default()
            };
            let name = name.clone();
            // It goes last, because cgroup v1 refuses a limit that reclaim cannot reach.
            tiers.push((name, lowered));
        }
        let groups = self.cgroups.clone();
        let write = move || tiers.iter().try_for_each(|(name, values)| groups.make(name, values));
        let written = blocking::run("QoS cgroup update", write).await;
        *last = Update {
            limit_for_reserve: limit,
            has_failed: !matches!(written, Some(Ok(()))),
        };
        if let Some(Err(error)) = written {
            tracing::warn!(%error, "failed to update the QoS cgroups");
        }
    }

    /// Returns the memory limit of `kubepods` that leaves the reserve, if one is needed.
    async fn limit_for_reserve(&self) -> Option<i64> {
        let settings = self.node.settings();
        let capacity_bytes = settings.capacity.get("memory")?.value().unsigned_abs();
        let pods = self.cgroups.folder("memory", &cgroups::tiers([], &settings).first()?.0);
        let limit = blocking::run("memory reserve", move || {
            reserve::pods_limit_bytes(&pods, capacity_bytes)
        })
        .await??;
        let is_needed = self.volumes.uses_driver(DRIVER).await.unwrap_or(true);
        is_needed.then_some(limit.cast_signed())
    }
}
