//! Housekeeping: images that take too much room, logs that grow, and what is left of pods that nobody knows any more.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_cri::v1;
use engenho_podspec::cgroups;
use k8s_openapi::api::core::v1::Pod;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::clock;
use crate::disk;
use crate::events::Kind;
use crate::images::collect::{Seen, excess, note, plan};
use crate::logs;
use crate::pods::Pods;
use crate::shared::Shared;
use crate::sources::Progress;

/// How often images are looked at.
const IMAGES_EVERY: Duration = Duration::from_secs(300);
/// How often logs are looked at. A container can write a hundred megabytes a second.
const LOGS_EVERY: Duration = Duration::from_secs(1);
/// Groups of all pods are written at most so often: many pods may come at the same time.
const TIERS_EVERY: Duration = Duration::from_secs(1);
/// How often what is left of pods is looked for.
const REST_EVERY: Duration = Duration::from_secs(600);

/// When images were seen and used.
pub(crate) type SeenImages = tokio::sync::Mutex<BTreeMap<String, Seen>>;

/// Does it all until it is dropped.
pub(crate) async fn run(pods: Arc<Pods>, progress: Arc<Progress>) {
    let shared = pods.shared().clone();
    let ticks = |period| {
        let mut ticks = interval(period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        ticks
    };
    let (mut of_images, mut of_rest) = (ticks(IMAGES_EVERY), ticks(REST_EVERY));
    let mut synced = progress.subscribe();
    // Before that nobody knows which pods are wanted.
    if synced.wait_for(|synced| synced.is_complete()).await.is_err() {
        return;
    }
    loop {
        tokio::select! {
            _ = of_images.tick() => images(&shared, false).await,
            _ = of_rest.tick() => remains(&pods).await,
        }
    }
}

/// Removes images that nobody uses, if they take too much room; `is_urgent` removes all of them.
pub(crate) async fn images(shared: &Shared, is_urgent: bool) {
    let runtime = &shared.runtime;
    let (Ok(mut images), Ok(containers), Ok(info)) = (
        runtime.list_images().await,
        runtime.list_containers(None).await,
        runtime.image_fs_info().await,
    ) else {
        return;
    };
    for image in &mut images {
        // Older versions of containerd don't say that they need what holds the namespaces of pods.
        image.pinned |= image.repo_tags.iter().any(|tag| tag.contains("/pause:"));
    }
    let mut used: BTreeSet<String> = BTreeSet::new();
    for container in containers {
        used.extend([container.image_ref, container.image.unwrap_or_default().image]);
    }
    used.extend(in_volumes(shared));
    let now_ms = clock::now_ms();
    let mut seen = shared.seen_images.lock().await;
    note(&mut seen, &images, &used, now_ms);
    let mount = info.image_filesystems.first().and_then(|system| system.fs_id.as_ref());
    let space = mount.and_then(|mount| disk::space(mount.mountpoint.as_ref()).ok());
    let marks = &shared.tuning.images;
    let too_much = match space {
        _ if is_urgent => u64::MAX,
        Some(space) => excess(space.capacity, space.available, marks),
        None => return,
    };
    let planned = plan(&images, &used, &seen, too_much, marks.age_ms_min, now_ms);
    let mut freed = 0_u64;
    for image in planned {
        let spec = v1::ImageSpec {
            image: image.id.clone(),
            ..v1::ImageSpec::default()
        };
        match runtime.remove_image(&spec).await {
            Ok(()) => freed = freed.saturating_add(image.size),
            Err(error) => tracing::info!(image = image.id, %error, "an image is not removed"),
        }
    }
    if !is_urgent && freed < too_much {
        let message = format!(
            "Failed to garbage collect required amount of images. Attempted to free {too_much} bytes, but only found \
             {freed} bytes eligible to free."
        );
        shared
            .recorder
            .node(&shared.node_name(), Kind::Warning, "FreeDiskSpaceFailed", message);
    }
}

/// Images that pods have as volumes.
fn in_volumes(shared: &Shared) -> Vec<String> {
    let views = shared.table.active();
    let volumes = views
        .iter()
        .flat_map(|view| view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()));
    volumes
        .filter_map(|volume| volume.image.as_ref()?.reference.clone())
        .collect()
}

/// Keeps logs short until it is dropped.
pub(crate) async fn rotate(shared: Arc<Shared>, progress: Arc<Progress>) {
    loop {
        // After the last pass: files are named by the second.
        tokio::time::sleep(LOGS_EVERY).await;
        let mut running: Vec<(String, PathBuf)> = Vec::new();
        if progress.borrow().is_complete() {
            for view in shared.table.all() {
                let own = view
                    .containers
                    .iter()
                    .filter(|one| one.state == v1::ContainerState::ContainerRunning);
                running.extend(own.map(|one| (one.id.clone(), one.log.clone())));
            }
        } else {
            // Containers write on while the API is away and their pods are unknown.
            for container in shared.runtime.list_containers(None).await.unwrap_or_default() {
                if container.state() == v1::ContainerState::ContainerRunning
                    && let Ok(status) = shared.runtime.container_status(&container.id).await
                {
                    running.push((container.id, status.log_path.into()));
                }
            }
        }
        running.retain(|(_, log)| !log.as_os_str().is_empty());
        logs::rotate_all(&shared.runtime, shared.tuning.logs, running).await;
    }
}

/// Ends what is left of pods that nobody knows.
async fn remains(pods: &Arc<Pods>) {
    let shared = pods.shared();
    let mut left: BTreeSet<String> = pods.unclaimed().into_iter().collect();
    left.extend(shared.dra.pods());
    match shared.volumes.pods_on_disk().await {
        Ok(uids) => left.extend(uids),
        Err(error) => tracing::warn!(%error, "what is left of pods cannot be looked for"),
    }
    for uid in left {
        let mut pod = Pod::default();
        pod.metadata.uid = Some(uid);
        pods.orphan(pod);
    }
    if let Some(links) = shared.log_links.clone() {
        let removed = tokio::task::spawn_blocking(move || logs::remove_dead_links(&links)).await;
        if let Ok(Err(error)) = removed
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::debug!(%error, "links to logs that are gone stay");
        }
    }
}

/// Writes the groups that pods are in whenever a pod comes or goes: they get what their pods ask for together.
pub(crate) async fn follow_tiers(shared: Arc<Shared>) {
    loop {
        shared.tiers.notified().await;
        write_tiers(&shared).await;
        sleep(TIERS_EVERY).await;
    }
}

/// Writes the groups that pods are in.
pub(crate) async fn write_tiers(shared: &Shared) {
    let settings = shared.settings();
    let views = shared.table.active();
    let tiers = cgroups::tiers(views.iter().map(|view| &*view.granted), &settings);
    let groups = shared.cgroups.clone();
    let write = move || tiers.iter().try_for_each(|(name, values)| groups.make(name, values));
    if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
        tracing::warn!(%error, "the control groups of all pods cannot be written");
    }
}
