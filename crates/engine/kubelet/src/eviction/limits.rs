//! Ephemeral storage limits of emptyDir volumes, pods and containers.

use engenho_apimachinery::quantity::Quantity;
use engenho_podspec::limits;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};

use super::rank::disk_of;
use crate::pods;
use crate::stats::PodStats;

/// Resource name of ephemeral storage.
const STORAGE: &str = "ephemeral-storage";

/// Returns true if the pod has an ephemeral storage limit or an emptyDir `sizeLimit`.
pub(super) fn has_any(pod: &Pod) -> bool {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut volumes = volumes.filter_map(|volume| volume.empty_dir.as_ref());
    volumes.any(|volume| volume.size_limit.is_some()) || limits(pod).contains_key(STORAGE)
}

/// Returns the eviction message for the first limit that the pod exceeds, if any.
pub(super) fn exceeded(pod: &Pod, stats: &PodStats) -> Option<String> {
    volume(pod, stats)
        .or_else(|| whole(pod, stats))
        .or_else(|| container(pod, stats))
}

fn is_more(used: u64, limit: Quantity) -> bool {
    let limit = limit.value();
    limit > 0 && i64::try_from(used).unwrap_or(i64::MAX) > limit
}

fn volume(pod: &Pod, stats: &PodStats) -> Option<String> {
    let volumes = pod.spec.as_ref()?.volumes.as_ref()?;
    let limited = volumes.iter().filter_map(|volume| {
        // The kernel enforces the size of a tmpfs.
        let is_on_disk = |source: &&EmptyDirVolumeSource| source.medium.as_deref() != Some("Memory");
        let limit = volume.empty_dir.as_ref().filter(is_on_disk)?.size_limit.as_ref()?;
        Some((&volume.name, Quantity::parse(&limit.0).ok()?))
    });
    for (name, limit) in limited {
        let usage = stats.volumes.iter().find(|one| one.name == *name);
        if is_more(usage.and_then(|usage| usage.fs.used_bytes).unwrap_or(0), limit) {
            return Some(format!(
                "Usage of EmptyDir volume {name:?} exceeds the limit \"{limit}\". "
            ));
        }
    }
    None
}

fn whole(pod: &Pod, stats: &PodStats) -> Option<String> {
    let limit = *limits(pod).get(STORAGE)?;
    let used = stats.ephemeral_storage.as_ref()?.used_bytes?;
    is_more(used, limit)
        .then(|| format!("Pod ephemeral local storage usage exceeds the total limit of containers {limit}. "))
}

fn container(pod: &Pod, stats: &PodStats) -> Option<String> {
    stats.containers.iter().find_map(|usage| {
        let container = pods::container(pod, &usage.name)?;
        let limit = container.resources.as_ref()?.limits.as_ref()?.get(STORAGE)?;
        let limit = Quantity::parse(&limit.0).ok()?;
        let name = &usage.name;
        is_more(disk_of(usage), limit)
            .then(|| format!("Container {name} exceeded its local ephemeral storage limit \"{limit}\". "))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::clock;
    use crate::stats::{ContainerStats, FsStats, PodReference, VolumeStats};

    fn fs(used: u64) -> FsStats {
        FsStats {
            time: clock::time(0),
            available_bytes: None,
            capacity_bytes: None,
            used_bytes: Some(used),
            inodes_free: None,
            inodes: None,
            inodes_used: None,
        }
    }

    fn stats(layer: u64, volume: u64) -> PodStats {
        let container = ContainerStats {
            name: "c".to_owned(),
            start_time: clock::time(0),
            cpu: None,
            memory: None,
            swap: None,
            rootfs: Some(fs(layer)),
            logs: None,
        };
        PodStats {
            pod_ref: PodReference {
                name: "p".to_owned(),
                namespace: "n".to_owned(),
                uid: "u".to_owned(),
            },
            start_time: clock::time(0),
            containers: vec![container],
            cpu: None,
            memory: None,
            swap: None,
            network: None,
            volumes: vec![VolumeStats {
                fs: fs(volume),
                name: "v".to_owned(),
                pvc_ref: None,
            }],
            ephemeral_storage: Some(fs(layer + volume)),
            process_stats: None,
        }
    }

    #[test]
    fn exceeded_limit_is_named_in_the_message() {
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "containers": [{"name": "c", "resources": {"limits": {"ephemeral-storage": "1Ki"}}}],
            "volumes": [{"name": "v", "emptyDir": {"sizeLimit": "500"}}],
        }}))
        .unwrap();
        assert!(has_any(&pod) && !has_any(&Pod::default()));
        assert_eq!(exceeded(&pod, &stats(500, 500)), None);
        let message = |layer, volume| exceeded(&pod, &stats(layer, volume)).unwrap();
        assert_eq!(
            message(0, 501),
            "Usage of EmptyDir volume \"v\" exceeds the limit \"500\". "
        );
        assert!(
            message(600, 500).starts_with("Pod ephemeral local storage usage exceeds"),
            "{}",
            message(600, 500)
        );
    }
}
