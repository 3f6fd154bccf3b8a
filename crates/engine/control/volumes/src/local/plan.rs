//! Validation of local-path claims, and construction of their PersistentVolumes.

use std::collections::{BTreeMap, BTreeSet};

use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::binder::reference;
use crate::storage::{
    BIND_COMPLETED, PROVISIONED_BY, SELECTED_NODE, STORAGE, STORAGE_PROVISIONER, annotate, annotation,
    claim_access_modes, claim_class, claim_spec, default_annotation, is_default, is_terminating, uid, volume_name,
    volume_phase,
};
use crate::users::{claim_of, volumes};

/// The provisioner name in StorageClasses.
pub(crate) const PROVISIONER: &str = "engenho.io/local-path";
/// The provisioner name in StorageClasses from k3s.
pub(super) const RANCHER: &str = "rancher.io/local-path";
/// StorageClass annotation whose value `false` leaves a [`RANCHER`] class to an external provisioner.
const BUILT_IN: &str = "engenho.io/built-in-provisioner";
/// Name of the initial StorageClass.
pub(super) const CLASS: &str = "local-path";
/// Default parent directory of volumes on a node.
const ROOT: &str = "/var/lib/engenho/volumes";
/// StorageClass parameter that overrides the parent directory.
const ROOT_PARAMETER: &str = "nodePath";
/// PV annotation that tells the kubelet whether it may create the directory. Once that has held data, a missing
/// directory means lost data.
const DIRECTORY: &str = "engenho.io/local-path-directory";
const DIRECTORY_PENDING: &str = "pending";
const DIRECTORY_CREATED: &str = "created";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// Annotations of a claim and of its class that select the PV's type, as in Rancher's provisioner.
const VOLUME_TYPE: &str = "volumeType";
const DEFAULT_VOLUME_TYPE: &str = "defaultVolumeType";
/// Format level from which every kubelet creates and reclaims the directories of `local` volumes.
const LOCAL_TYPE_LEVEL: u32 = 5;

/// Reason that a volume cannot be provisioned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ProvisionError {
    /// Human-readable message.
    pub reason: String,
    /// Set if provisioning might succeed on another node.
    pub is_node_specific: bool,
}

impl ProvisionError {
    fn of_claim(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_node_specific: false,
        }
    }

    fn of_node(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_node_specific: true,
        }
    }
}

/// Returns whether this provisioner may serve a class.
pub(super) fn serves(class: &StorageClass) -> bool {
    class.provisioner == PROVISIONER
        || (class.provisioner == RANCHER && annotation(&class.metadata, BUILT_IN) != Some("false"))
}

/// Returns whether an unbound claim is assigned to this provisioner.
pub(super) fn needs_provisioning(claim: &PersistentVolumeClaim) -> bool {
    matches!(
        annotation(&claim.metadata, STORAGE_PROVISIONER),
        Some(PROVISIONER | RANCHER)
    ) && annotation(&claim.metadata, BIND_COMPLETED).is_none()
        && volume_name(claim).is_empty()
        && !is_terminating(&claim.metadata)
        && !is_restored(claim)
}

/// Returns whether a claim's source is a Restore, whose controller creates the volume.
fn is_restored(claim: &PersistentVolumeClaim) -> bool {
    let source = claim.spec.as_ref().and_then(|spec| spec.data_source_ref.as_ref());
    source.is_some_and(|source| source.api_group.as_deref() == Some("backup.engenho.io") && source.kind == "Restore")
}

/// Returns the name of the volume provisioned for a claim.
pub(super) fn volume_name_for(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", uid(&claim.metadata))
}

/// Builds the volume for a claim: a dedicated directory on the selected node.
///
/// # Errors
/// The claim or its class requests an unsupported feature, or the node is missing.
pub(super) fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    format_level: u32,
) -> Result<PersistentVolume, ProvisionError> {
    let spec = claim_spec(claim);
    let refused = |reason: &str| Err(ProvisionError::of_claim(reason));
    if spec.volume_mode.as_deref() == Some("Block") {
        return refused("block volumes are not supported");
    }
    if spec.selector.is_some() {
        return refused("claim.Spec.Selector is not supported");
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return refused("data sources are not supported");
    }
    if claim_access_modes(claim)
        .iter()
        .any(|mode| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod"))
    {
        return refused("only the access modes ReadWriteOnce and ReadWriteOncePod are supported");
    }
    if class.mount_options.as_ref().is_some_and(|options| !options.is_empty()) {
        return refused("mount options are not supported");
    }
    let root = root(class)?;
    let is_local = wants_local_type(claim, class)? && format_level >= LOCAL_TYPE_LEVEL;
    let Some(selected) = annotation(&claim.metadata, SELECTED_NODE) else {
        return refused("no node was selected: the StorageClass needs volumeBindingMode WaitForFirstConsumer");
    };
    let Some(node) = node else {
        return Err(ProvisionError::of_node(format!("node {selected:?} not found")));
    };
    let Some(hostname) = node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME)) else {
        return Err(ProvisionError::of_node(format!(
            "node {selected:?} has no label {HOSTNAME}"
        )));
    };
    let volume = volume_name_for(claim);
    let path = format!("{root}/{volume}");
    let requests = spec
        .resources
        .as_ref()
        .and_then(|resources| resources.requests.as_ref());
    let size = requests
        .and_then(|requests| requests.get(STORAGE))
        .cloned()
        .unwrap_or(Quantity("0".into()));
    Ok(PersistentVolume {
        metadata: ObjectMeta {
            name: Some(volume.clone()),
            annotations: Some(BTreeMap::from([
                (PROVISIONED_BY.to_owned(), PROVISIONER.to_owned()),
                (DIRECTORY.to_owned(), DIRECTORY_PENDING.to_owned()),
            ])),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: Some(BTreeMap::from([(STORAGE.to_owned(), size)])),
            claim_ref: Some(reference(claim)),
            local: is_local.then(|| LocalVolumeSource {
                path: path.clone(),
                fs_type: None,
            }),
            host_path: (!is_local).then(|| HostPathVolumeSource {
                path,
                type_: Some("DirectoryOrCreate".into()),
            }),
            node_affinity: Some(only_on(hostname)),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: claim_class(claim).map(str::to_owned),
            volume_attributes_class_name: spec.volume_attributes_class_name,
            volume_mode: Some("Filesystem".into()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    })
}

/// Returns whether a claim asks for a `local` volume, as opposed to a `hostPath` one.
fn wants_local_type(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<bool, ProvisionError> {
    let of_class = annotation(&class.metadata, DEFAULT_VOLUME_TYPE);
    match annotation(&claim.metadata, VOLUME_TYPE).or(of_class) {
        None => Ok(true),
        Some(asked) if asked.eq_ignore_ascii_case("local") => Ok(true),
        Some(asked) if asked.eq_ignore_ascii_case("hostPath") => Ok(false),
        Some(_) => Err(ProvisionError::of_claim(format!(
            "the annotations {VOLUME_TYPE} and {DEFAULT_VOLUME_TYPE} must be local or hostPath"
        ))),
    }
}

/// Returns the parent directory of a class's volumes.
fn root(class: &StorageClass) -> Result<&str, ProvisionError> {
    let mut root = ROOT;
    for (key, value) in class.parameters.iter().flatten() {
        if key != ROOT_PARAMETER {
            return Err(ProvisionError::of_claim(format!(
                "unknown parameter {key:?} of the StorageClass"
            )));
        }
        root = value.trim_end_matches('/');
    }
    let is_plain = root.strip_prefix('/').is_some_and(|path| {
        let mut parts = path.split('/');
        parts.all(|part| !matches!(part, "" | "." | ".."))
    });
    if is_plain {
        return Ok(root);
    }
    let reason =
        format!("parameter {ROOT_PARAMETER} of the StorageClass must be an absolute, normalized directory path");
    Err(ProvisionError::of_claim(reason))
}

fn only_on(hostname: &str) -> VolumeNodeAffinity {
    let term = NodeSelectorTerm {
        match_expressions: Some(vec![NodeSelectorRequirement {
            key: HOSTNAME.into(),
            operator: "In".into(),
            values: Some(vec![hostname.to_owned()]),
        }]),
        match_fields: None,
    };
    VolumeNodeAffinity {
        required: Some(NodeSelector {
            node_selector_terms: vec![term],
        }),
    }
}

/// Returns whether a local-path volume is Released and has the reclaim policy Delete.
pub(super) fn needs_deletion(volume: &PersistentVolume) -> bool {
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
        && volume_phase(volume) == "Released"
        && policy == Some("Delete")
        && !is_terminating(&volume.metadata)
}

/// Returns whether a bound local-path volume is not yet marked as having a directory.
pub(super) fn awaits_first_use(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
        && annotation(&volume.metadata, DIRECTORY) != Some(DIRECTORY_CREATED)
        && volume_phase(volume) == "Bound"
}

/// Returns the volume with the mark that its directory exists.
pub(super) fn mark_used(volume: &PersistentVolume) -> PersistentVolume {
    let mut volume = volume.clone();
    annotate(&mut volume.metadata, DIRECTORY, DIRECTORY_CREATED);
    volume
}

/// Returns the keys of the claims that a Pod's kubelet has set up: those that its containers mount, once any container
/// has been created.
pub(super) fn mounted_claims(pod: &Pod) -> Vec<Key> {
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else {
        return Vec::new();
    };
    let mut statuses = status
        .init_container_statuses
        .iter()
        .chain(&status.container_statuses)
        .flatten();
    if !statuses.any(|status| status.container_id.as_ref().is_some_and(|id| !id.is_empty())) {
        return Vec::new();
    }
    let containers = spec.init_containers.iter().flatten().chain(&spec.containers);
    let mounts = containers.flat_map(|container| container.volume_mounts.iter().flatten());
    let mounted: BTreeSet<&str> = mounts.map(|mount| mount.name.as_str()).collect();
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let used = volumes(pod)
        .iter()
        .filter(|volume| mounted.contains(volume.name.as_str()));
    let names = used.filter_map(|volume| claim_of(pod, volume));
    names.map(|name| Key::new(namespace, &name)).collect()
}

/// Builds the initial StorageClass. It is marked as the default unless another class is.
pub(super) fn first_class<'a>(mut others: impl Iterator<Item = &'a StorageClass>) -> StorageClass {
    let is_alone = !others.any(is_default);
    let annotations = BTreeMap::from([(default_annotation().to_owned(), is_alone.to_string())]);
    StorageClass {
        metadata: ObjectMeta {
            name: Some(CLASS.into()),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        provisioner: PROVISIONER.into(),
        reclaim_policy: Some("Delete".into()),
        volume_binding_mode: Some("WaitForFirstConsumer".into()),
        ..StorageClass::default()
    }
}

/// Returns the key of a claim's StorageClass.
pub(super) fn class_key(claim: &PersistentVolumeClaim) -> Key {
    Key::new("", claim_class(claim).unwrap_or_default())
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
