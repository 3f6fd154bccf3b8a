//! Periodic housekeeping: triggers image GC, and cleans up orphaned pods, expired last logs and dangling log symlinks.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_mounts::Volumes;
use foundation::ordered::Gather;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::{MissedTickBehavior, interval};

use crate::dra::Dra;
use crate::images::gc::ImageGc;
use crate::logs;
use crate::logs::last::LastLogs;
use crate::pods::PodWorkers;
use crate::source_sync::Progress;
use crate::{blocking, clock};

/// Interval of image GC.
const IMAGE_GC_PERIOD: Duration = Duration::from_secs(300);
/// Interval of the search for orphaned pods.
const ORPHANS_PERIOD: Duration = Duration::from_secs(600);

/// The housekeeping loop and its dependencies.
#[derive(Clone)]
pub(crate) struct Housekeeping {
    pub workers: Arc<PodWorkers>,
    pub image_gc: Arc<ImageGc>,
    pub volumes: Volumes,
    pub dra: Arc<Dra>,
    /// Directory of the container log symlinks.
    pub log_links: Option<PathBuf>,
    pub last_logs: Arc<LastLogs>,
    pub progress: Arc<Progress>,
}

impl Housekeeping {
    /// Runs until the future is dropped.
    pub(crate) async fn run(self) {
        let ticks = |period| {
            let mut ticks = interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        };
        let (mut image_gc, mut orphans) = (ticks(IMAGE_GC_PERIOD), ticks(ORPHANS_PERIOD));
        let mut synced = self.progress.subscribe();
        // The desired pods are unknown until all sources have synced.
        if synced.wait_for(|synced| synced.is_complete()).await.is_err() {
            return;
        }
        loop {
            tokio::select! {
                _ = image_gc.tick() => self.image_gc.collect().await,
                _ = orphans.tick() => self.clean_up_orphans().await,
            }
        }
    }

    /// Terminates the pods that have a checkpoint, ResourceClaims or a directory, but no pod worker.
    async fn clean_up_orphans(&self) {
        let mut uids: BTreeSet<String> = self.workers.take_unclaimed_checkpoints().into_iter().into_set();
        uids.extend(self.dra.pods());
        match self.volumes.pods_on_disk().await {
            Ok(on_disk) => uids.extend(on_disk),
            Err(error) => tracing::warn!(%error, "failed to list pod directories for orphan cleanup"),
        }
        for uid in uids {
            let mut pod = Pod::default();
            pod.metadata.uid = Some(uid);
            self.workers.terminate_if_orphaned(pod).await;
        }
        let last_logs = self.last_logs.clone();
        blocking::run("last log expiry", move || last_logs.expire(clock::now_ms())).await;
        if let Some(links) = self.log_links.clone() {
            let removed = blocking::run("log symlink cleanup", move || logs::remove_dead_links(&links)).await;
            if let Some(Err(error)) = removed
                && error.kind() != std::io::ErrorKind::NotFound
            {
                tracing::debug!(%error, "failed to remove dangling container log symlinks");
            }
        }
    }
}
