//! Lookup of a pod's init, regular and ephemeral containers by name or index.

use std::sync::Arc;

use engenho_podspec::as_container;
use k8s_openapi::api::core::v1::{Container, Pod};

use super::plan::ContainerIndex;

/// A container spec and its field path in the pod.
#[derive(Debug, Clone)]
pub(crate) struct PodContainer {
    pub container: Arc<Container>,
    /// Field path for Events, such as `spec.containers{web}`.
    pub path: String,
    /// `targetContainerName` of an ephemeral container.
    pub target: Option<String>,
}

/// Returns the index and name of every container: init, regular, then ephemeral.
fn all(pod: &Pod) -> impl Iterator<Item = (ContainerIndex, &str)> {
    let spec = pod.spec.as_ref();
    let inits = spec.into_iter().flat_map(|spec| spec.init_containers.iter().flatten());
    let inits = inits
        .enumerate()
        .map(|(index, one)| (ContainerIndex::Init(index), &*one.name));
    let mains = spec.into_iter().flat_map(|spec| &spec.containers);
    let mains = mains
        .enumerate()
        .map(|(index, one)| (ContainerIndex::Main(index), &*one.name));
    let others = spec
        .into_iter()
        .flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    let others = others
        .enumerate()
        .map(|(index, one)| (ContainerIndex::Ephemeral(index), &*one.name));
    inits.chain(mains).chain(others)
}

/// Returns the container at an index.
pub(crate) fn at(pod: &Pod, part: ContainerIndex) -> Option<PodContainer> {
    let spec = pod.spec.as_ref()?;
    let (list, container, target) = match part {
        ContainerIndex::Init(index) => (
            "initContainers",
            spec.init_containers.as_ref()?.get(index)?.clone(),
            None,
        ),
        ContainerIndex::Main(index) => ("containers", spec.containers.get(index)?.clone(), None),
        ContainerIndex::Ephemeral(index) => {
            let one = spec.ephemeral_containers.as_ref()?.get(index)?;
            let target = one.target_container_name.clone().filter(|name| !name.is_empty());
            ("ephemeralContainers", as_container(one), target)
        }
    };
    Some(PodContainer {
        path: format!("spec.{list}{{{}}}", container.name),
        container: Arc::new(container),
        target,
    })
}

/// Returns the container with a name.
pub(crate) fn find(pod: &Pod, name: &str) -> Option<PodContainer> {
    let (part, _) = all(pod).find(|(_, own)| *own == name)?;
    at(pod, part)
}

/// Returns the names of all containers.
pub(crate) fn names(pod: &Pod) -> Vec<String> {
    all(pod).map(|(_, name)| name.to_owned()).collect()
}

/// Returns the init containers, then the regular containers.
pub(crate) fn specified(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = pod.spec.iter();
    spec.flat_map(|spec| spec.init_containers.iter().flatten().chain(&spec.containers))
}
