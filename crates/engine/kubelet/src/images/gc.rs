//! Image garbage collection (image GC): removes unused images when the image file system fills up, or they expire.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_cri::{Runtime, v1};
use foundation::ordered::{Gather, Order};

use super::gc_policy::{ImageGcPolicy, ImageRecord, excess, plan, update_records};
use super::name::canonical;
use super::verifier::Verifier;
use crate::events::{Kind, Recorder};
use crate::node_state::NodeState;
use crate::pod_cache::PodCache;
use crate::{clock, disk};

/// The image garbage collector.
pub(crate) struct ImageGc {
    pub runtime: Arc<dyn Runtime>,
    pub node: Arc<NodeState>,
    pub pod_cache: Arc<PodCache>,
    pub recorder: Recorder,
    pub policy: ImageGcPolicy,
    pub verifier: Option<Arc<Verifier>>,
    /// Usage records by image ID. The lock also serialises removals.
    pub records: tokio::sync::Mutex<BTreeMap<String, ImageRecord>>,
    /// The IDs of the images that the runtime has refused to remove.
    pub kept: parking_lot::Mutex<BTreeSet<String>>,
}

impl ImageGc {
    /// Removes expired images, and other unused images if disk usage is above the high threshold.
    pub(crate) async fn collect(&self) {
        self.run(None).await;
    }

    /// Removes all unused images that have the minimum age, to relieve disk pressure.
    pub(crate) async fn remove_unused(&self) {
        self.run(Some(u64::MAX)).await;
    }

    /// Removes unused images of `bytes` for a volume, unless the policy turns image GC off.
    pub(crate) async fn make_room(&self, bytes: u64) {
        if self.policy.high_percent < 100 {
            self.run(Some(bytes)).await;
        }
    }

    /// Returns the size of the images that [`Self::make_room`] would remove. A shared layer counts for each image.
    pub(crate) async fn unused_bytes(&self) -> u64 {
        let Some((images, used)) = self.list().await.filter(|_| self.policy.high_percent < 100) else {
            return 0;
        };
        let (mut records, now_ms) = (self.records.lock().await, clock::now_ms());
        update_records(&mut records, &images, &used, now_ms);
        let unused = plan(&images, &used, &records, u64::MAX, self.policy.age_ms_min, now_ms);
        let kept = self.kept.lock();
        let removable = unused.iter().filter(|image| !kept.contains(&image.id));
        removable.fold(0, |bytes, image| image.size.saturating_add(bytes))
    }

    /// Returns all images, and the names of those in use.
    async fn list(&self) -> Option<(Vec<v1::Image>, BTreeSet<String>)> {
        let mut images = self.runtime.list_images().await.ok()?;
        for image in &mut images {
            // Older versions of containerd do not pin the sandbox (pause) image.
            image.pinned |= image.repo_tags.iter().any(|tag| tag.contains("/pause:"));
        }
        let mut used: BTreeSet<String> = BTreeSet::new();
        for container in self.runtime.list_containers(None).await.ok()? {
            used.extend([container.image_ref, container.image.unwrap_or_default().image]);
        }
        used.extend(self.image_volumes());
        Some((images, used))
    }

    /// Frees `wanted_bytes`, or as much as the policy asks for.
    async fn run(&self, wanted_bytes: Option<u64>) {
        let runtime = &self.runtime;
        let (Some((images, used)), Ok(info)) = (self.list().await, runtime.image_fs_info().await) else {
            return;
        };
        // Only the periodic runs prune, because they never overlap.
        if wanted_bytes.is_none()
            && let Some(verifier) = &self.verifier
        {
            verifier.prune(&images).await;
        }
        let now_ms = clock::now_ms();
        let mut records = self.records.lock().await;
        update_records(&mut records, &images, &used, now_ms);
        self.kept.lock().retain(|id| records.contains_key(id));
        let mount = info.image_filesystems.first().and_then(|system| system.fs_id.as_ref());
        let space = mount.and_then(|mount| disk::space(mount.mountpoint.as_ref()).ok());
        let excess_bytes = space.map_or(0, |space| excess(space.capacity, space.available, &self.policy));
        let to_free = wanted_bytes.unwrap_or(excess_bytes);
        // Plan all candidates, because the runtime may refuse to remove some.
        let mut planned = plan(&images, &used, &records, u64::MAX, self.policy.age_ms_min, now_ms);
        let expired: BTreeSet<String> = records
            .iter()
            .filter(|(_, record)| record.is_expired(self.policy.age_ms_max, now_ms))
            .map(|(id, _)| id.clone())
            .into_set();
        planned.order_by_key(|image| !expired.contains(&image.id));
        let mut freed = 0_u64;
        for image in planned {
            if freed >= to_free && !expired.contains(&image.id) {
                break;
            }
            let spec = v1::ImageSpec {
                image: image.id.clone(),
                ..v1::ImageSpec::default()
            };
            match runtime.remove_image(&spec).await {
                Ok(()) => freed = freed.saturating_add(image.size),
                Err(error) => {
                    tracing::info!(image = image.id, %error, "failed to remove unused image");
                    self.kept.lock().insert(image.id.clone());
                }
            }
        }
        if wanted_bytes.is_none() && freed < to_free {
            let message = format!(
                "Failed to garbage collect required amount of images. Attempted to free {to_free} bytes, but only found \
                 {freed} bytes eligible to free."
            );
            self.recorder
                .node(&self.node.name(), Kind::Warning, "FreeDiskSpaceFailed", message);
        }
    }

    /// Returns the images that active pods use as image volumes.
    fn image_volumes(&self) -> Vec<String> {
        let views = self.pod_cache.active();
        let volumes = views
            .iter()
            .flat_map(|view| view.pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()));
        volumes
            .filter_map(|volume| volume.image.as_ref()?.reference.clone())
            .flat_map(|reference| canonical(&reference).into_iter().chain([reference]))
            .collect()
    }
}
