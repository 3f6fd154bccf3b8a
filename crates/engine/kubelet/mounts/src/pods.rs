//! Pod accessors for volumes: used volumes and nested mount points.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeDevice, VolumeMount};

pub(crate) fn name(pod: &Pod) -> &str {
    pod.metadata.name.as_deref().unwrap_or_default()
}

pub(crate) fn namespace(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

pub(crate) fn uid(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}

pub(crate) fn volumes(pod: &Pod) -> &[Volume] {
    let spec = pod.spec.as_ref();
    spec.and_then(|spec| spec.volumes.as_deref()).unwrap_or_default()
}

/// Returns the init and regular containers.
pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = pod.spec.as_ref();
    let first = spec
        .and_then(|spec| spec.init_containers.as_deref())
        .unwrap_or_default();
    let last = spec.map(|spec| spec.containers.as_slice()).unwrap_or_default();
    first.iter().chain(last)
}

/// Returns whether the host's mounts propagate into every mount of a volume.
pub(crate) fn sees_later_mounts(pod: &Pod, volume: &str) -> bool {
    let mounts = containers(pod).flat_map(|container| container.volume_mounts.iter().flatten());
    let mut own = mounts.filter(|mount| mount.name == volume);
    own.all(|mount| {
        matches!(
            mount.mount_propagation.as_deref(),
            Some("HostToContainer" | "Bidirectional")
        )
    })
}

/// Names of volumes that containers use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct UsedVolumes {
    pub mounted: BTreeSet<String>,
    pub devices: BTreeSet<String>,
}

impl UsedVolumes {
    pub(crate) fn of(pod: &Pod) -> Self {
        let mut used = Self::default();
        for container in containers(pod) {
            used.add(container.volume_mounts.as_deref(), container.volume_devices.as_deref());
        }
        let spec = pod.spec.as_ref();
        let ephemeral = spec.and_then(|spec| spec.ephemeral_containers.as_deref());
        for container in ephemeral.unwrap_or_default() {
            used.add(container.volume_mounts.as_deref(), container.volume_devices.as_deref());
        }
        used
    }

    fn add(&mut self, mounts: Option<&[VolumeMount]>, devices: Option<&[VolumeDevice]>) {
        let mounts = mounts.unwrap_or_default().iter();
        self.mounted.extend(mounts.map(|mount| mount.name.clone()));
        let devices = devices.unwrap_or_default().iter();
        self.devices.extend(devices.map(|device| device.name.clone()));
    }

    pub(crate) fn has(&self, volume: &str) -> bool {
        self.mounted.contains(volume) || self.devices.contains(volume)
    }
}

/// Returns the directories, relative to `volume`, on which other volumes are mounted. They must be created up front,
/// because the runtime cannot create them in a read-only volume.
pub(crate) fn nested_mounts(pod: &Pod, volume: &str) -> BTreeSet<String> {
    let mut nested = BTreeSet::new();
    for container in containers(pod) {
        let mounts = container.volume_mounts.as_deref().unwrap_or_default();
        let points: BTreeSet<String> = mounts.iter().map(|mount| clean(&mount.mount_path)).collect();
        let own = mounts.iter().filter(|mount| mount.name == volume);
        for own in own.filter(|mount| mount.sub_path.is_none() && mount.sub_path_expr.is_none()) {
            let own = format!("{}/", clean(&own.mount_path).trim_end_matches('/'));
            let mut covered: Option<String> = None;
            let below = points.iter().filter_map(|point| point.strip_prefix(&own));
            // A mount at `/` matches its own prefix.
            for below in below.filter(|below| !below.is_empty()) {
                // A mount point inside another nested mount belongs to that volume.
                if covered.as_ref().is_some_and(|covered| below.starts_with(covered)) {
                    continue;
                }
                covered = Some(format!("{below}/"));
                nested.insert(below.to_owned());
            }
        }
    }
    nested
}

/// Normalises a path by resolving empty components, `.` and `..`.
fn clean(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn used_volumes_cover_all_container_types() {
        let pod: Pod = serde_json::from_value(json!({"spec": {
            "containers": [{"name": "a", "volumeMounts": [{"name": "m", "mountPath": "/m"}]}],
            "initContainers": [{"name": "b", "volumeDevices": [{"name": "d", "devicePath": "/dev/d"}]}],
            "ephemeralContainers": [{"name": "c", "volumeMounts": [{"name": "e", "mountPath": "/e"}]}],
        }}))
        .unwrap();
        let used = UsedVolumes::of(&pod);
        assert!(used.has("m") && used.has("d") && used.has("e") && !used.has("x"));
        assert!(!used.mounted.contains("d"));
    }

    #[test]
    fn nested_mount_points_are_listed() {
        let mount = |name: &str, path: &str| json!({"name": name, "mountPath": path});
        let pod: Pod = serde_json::from_value(json!({"spec": {"containers": [
            {"name": "a", "volumeMounts": [
                mount("v", "/etc/x/"), mount("w", "/etc/x/y/z"), mount("u", "/etc/x/y/z/deep"), mount("t", "/etc/xy")]},
            {"name": "b", "volumeMounts": [mount("v", "/"), mount("w", "/data/../q")]},
        ]}}))
        .unwrap();
        let nested: Vec<String> = nested_mounts(&pod, "v").into_iter().collect();
        assert_eq!(nested, ["q", "y/z"]);
        assert!(nested_mounts(&pod, "t").is_empty());
    }
}
