//! Size limits of a pod. A spec can ask for far more than its own size: each container repeats the objects that it
//! refers to, and each `$(NAME)` repeats a value. These limits keep the kubelet's work in proportion to the spec.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Volume};

use crate::admit::AdmissionError;
use crate::env::referenced;
use crate::error::SpecError;
use crate::pods;

/// Reason of the rejection of a pod that is over a size limit.
pub const POD_TOO_LARGE: &str = "PodTooLarge";

/// Maximum number of containers, including init containers.
const CONTAINERS_MAX: usize = 256;
const VOLUMES_MAX: usize = 512;
/// Maximum number of `volumeMounts` and `volumeDevices` of all containers.
const MOUNTS_MAX: usize = 4096;
/// Maximum number of sources of all projected volumes.
const PROJECTIONS_MAX: usize = 1024;
/// Maximum number of different ConfigMaps and Secrets. Each costs a request or a watch.
const OBJECTS_MAX: usize = 512;
/// Maximum number of different resource names.
const RESOURCES_MAX: usize = 256;
const READINESS_GATES_MAX: usize = 256;

/// Maximum size of a container's environment, command and arguments. With the default stack, `execve` takes half of it.
pub const PROCESS_BYTES_MAX: usize = 4 << 20;
/// Maximum of that size for all containers of a pod. Each gets an equal share.
pub const POD_PROCESS_BYTES_MAX: usize = 16 << 20;
/// Size that each variable or argument counts in addition to its text.
const ENTRY_BYTES: usize = 16;
/// Maximum length of an expanded `subPathExpr`: Linux's `PATH_MAX`.
pub(crate) const PATH_BYTES_MAX: usize = 4096;

/// Checks the numbers of a pod's parts. The kubelet does this before it derives anything else from a new pod.
///
/// # Errors
/// The pod is over a limit, and is rejected with the reason `PodTooLarge`.
pub fn check_size(pod: &Pod) -> Result<(), AdmissionError> {
    let spec = pods::spec(pod);
    let containers = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let volumes = spec.volumes.as_deref().unwrap_or_default();
    let mounts = containers().map(|one| count(one.volume_mounts.as_deref()) + count(one.volume_devices.as_deref()));
    let projections = volumes.iter().filter_map(|volume| volume.projected.as_ref());
    let projections = projections.map(|projected| count(projected.sources.as_deref()));
    let lists = containers()
        .filter_map(|one| one.resources.as_ref())
        .chain(&spec.resources);
    let lists = lists.flat_map(|resources| resources.requests.iter().chain(&resources.limits));
    let resources: BTreeSet<&String> = lists.chain(&spec.overhead).flat_map(|list| list.keys()).collect();
    let counts = [
        ("containers", containers().count(), CONTAINERS_MAX),
        ("volumes", volumes.len(), VOLUMES_MAX),
        ("volume mounts", mounts.sum(), MOUNTS_MAX),
        ("sources of projected volumes", projections.sum(), PROJECTIONS_MAX),
        ("ConfigMaps and Secrets", objects(pod, volumes), OBJECTS_MAX),
        ("resource names", resources.len(), RESOURCES_MAX),
        (
            "readiness gates",
            count(spec.readiness_gates.as_deref()),
            READINESS_GATES_MAX,
        ),
    ];
    match counts.into_iter().find(|(_, count, max)| count > max) {
        Some((what, count, max)) => Err(AdmissionError {
            reason: POD_TOO_LARGE.to_owned(),
            message: format!("the pod has {count} {what}, and the limit is {max}; split it into several pods"),
            shortages: Vec::new(),
        }),
        None => Ok(()),
    }
}

fn count<T>(list: Option<&[T]>) -> usize {
    list.map_or(0, <[T]>::len)
}

/// Returns the number of different ConfigMaps and Secrets that a pod refers to.
fn objects(pod: &Pod, volumes: &[Volume]) -> usize {
    let spec = pods::spec(pod);
    let (mut maps, mut secrets) = (BTreeSet::new(), BTreeSet::new());
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        let references = referenced(container);
        maps.extend(references.config_maps);
        secrets.extend(references.secrets);
    }
    secrets.extend(
        spec.image_pull_secrets
            .iter()
            .flatten()
            .map(|secret| secret.name.clone()),
    );
    for volume in volumes {
        maps.extend(volume.config_map.iter().map(|map| map.name.clone()));
        secrets.extend(volume.secret.iter().filter_map(|secret| secret.secret_name.clone()));
        for source in volume.projected.iter().flat_map(|all| all.sources.iter().flatten()) {
            maps.extend(source.config_map.iter().map(|map| map.name.clone()));
            secrets.extend(source.secret.iter().map(|secret| secret.name.clone()));
        }
    }
    maps.len() + secrets.len()
}

/// The bytes that remain for a container's environment, command and arguments. A value that is overwritten later still
/// counts, so that the budget also bounds the time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget {
    bytes_max: usize,
    left: usize,
}

impl Default for Budget {
    fn default() -> Self {
        Self::new(PROCESS_BYTES_MAX)
    }
}

impl Budget {
    fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            left: bytes_max,
        }
    }

    /// Returns the budget of one of the pod's containers.
    pub(crate) fn of(pod: &Pod) -> Self {
        let spec = pods::spec(pod);
        let containers = spec.containers.len() + count(spec.init_containers.as_deref());
        Self::new(PROCESS_BYTES_MAX.min(POD_PROCESS_BYTES_MAX / containers.max(1)))
    }

    pub(crate) fn left(&self) -> usize {
        self.left
    }

    /// Deducts one variable or argument of this size.
    pub(crate) fn take(&mut self, bytes: usize) -> Result<(), SpecError> {
        let left = self.left.checked_sub(bytes.saturating_add(ENTRY_BYTES));
        self.left = left.ok_or_else(|| self.exceeded())?;
        Ok(())
    }

    pub(crate) fn exceeded(&self) -> SpecError {
        SpecError::ProcessTooLarge(self.bytes_max)
    }
}

#[cfg(test)]
#[path = "size_tests.rs"]
mod tests;
