//! Volumes that are directories on one node: which claims get one, and what it is.

use std::collections::BTreeMap;

use engenho_controller_runtime::Key;
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeSpec, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::binder::reference;
use crate::storage::{
    BIND_COMPLETED, PROVISIONED_BY, SELECTED_NODE, STORAGE, STORAGE_PROVISIONER, annotation, asked_class, asked_modes,
    claim_spec, default_annotation, is_default, is_leaving, uid, volume_name, volume_phase,
};

/// The provisioner that StorageClasses name.
pub(crate) const PROVISIONER: &str = "engenho.io/local-path";
/// The class that a cluster begins with.
pub(super) const CLASS: &str = "local-path";
/// Where volumes are on their node, unless their class says otherwise.
const ROOT: &str = "/var/lib/engenho/volumes";
/// Parameter of a class: the directory on each node that volumes are made in.
const ROOT_PARAMETER: &str = "nodePath";
const HOSTNAME: &str = "kubernetes.io/hostname";

/// Why a claim gets no volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Refusal {
    /// For people.
    pub reason: String,
    /// Whether another node may do.
    pub is_nodes: bool,
}

impl Refusal {
    fn of_claim(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_nodes: false,
        }
    }

    fn of_node(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            is_nodes: true,
        }
    }
}

/// Whether a claim is to get its volume from here.
pub(super) fn is_asked(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, STORAGE_PROVISIONER) == Some(PROVISIONER)
        && annotation(&claim.metadata, BIND_COMPLETED).is_none()
        && volume_name(claim).is_empty()
        && !is_leaving(&claim.metadata)
}

/// The name of the volume that is made for a claim.
pub(super) fn volume_name_for(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", uid(&claim.metadata))
}

/// The volume for a claim: a directory of its own on the node that its first Pod goes to.
///
/// # Errors
/// A directory cannot be what the claim or its class asks for, or the node is not there.
pub(super) fn volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
) -> Result<PersistentVolume, Refusal> {
    let spec = claim_spec(claim);
    let refused = |reason: &str| Err(Refusal::of_claim(reason));
    if spec.volume_mode.as_deref() == Some("Block") {
        return refused("block volumes are not supported");
    }
    if spec.selector.is_some() {
        return refused("claim.Spec.Selector is not supported");
    }
    if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        return refused("data sources are not supported");
    }
    if asked_modes(claim)
        .iter()
        .any(|mode| !matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod"))
    {
        return refused("only the access modes ReadWriteOnce and ReadWriteOncePod are supported");
    }
    if class.mount_options.as_ref().is_some_and(|options| !options.is_empty()) {
        return refused("mount options are not supported");
    }
    let root = root(class)?;
    let Some(selected) = annotation(&claim.metadata, SELECTED_NODE) else {
        return refused("no node was chosen: the StorageClass needs volumeBindingMode WaitForFirstConsumer");
    };
    let Some(node) = node else {
        return Err(Refusal::of_node(format!("node {selected:?} not found")));
    };
    let Some(hostname) = node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME)) else {
        return Err(Refusal::of_node(format!("node {selected:?} has no label {HOSTNAME}")));
    };
    let volume = volume_name_for(claim);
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
            annotations: Some(BTreeMap::from([(PROVISIONED_BY.to_owned(), PROVISIONER.to_owned())])),
            ..ObjectMeta::default()
        },
        spec: Some(PersistentVolumeSpec {
            access_modes: spec.access_modes,
            capacity: Some(BTreeMap::from([(STORAGE.to_owned(), size)])),
            claim_ref: Some(reference(claim)),
            host_path: Some(HostPathVolumeSource {
                path: format!("{root}/{volume}"),
                type_: Some("DirectoryOrCreate".into()),
            }),
            node_affinity: Some(only_on(hostname)),
            persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
            storage_class_name: asked_class(claim).map(str::to_owned),
            volume_attributes_class_name: spec.volume_attributes_class_name,
            volume_mode: Some("Filesystem".into()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    })
}

/// The directory that the volumes of a class are made in.
fn root(class: &StorageClass) -> Result<&str, Refusal> {
    let mut root = ROOT;
    for (key, value) in class.parameters.iter().flatten() {
        if key != ROOT_PARAMETER {
            return Err(Refusal::of_claim(format!(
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
    let reason = format!("parameter {ROOT_PARAMETER} of the StorageClass is no absolute path of a directory");
    Err(Refusal::of_claim(reason))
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

/// Whether a volume was made here and is to go now.
pub(super) fn is_to_go(volume: &PersistentVolume) -> bool {
    let policy = volume
        .spec
        .as_ref()
        .and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
        && volume_phase(volume) == "Released"
        && policy == Some("Delete")
        && !is_leaving(&volume.metadata)
}

/// The class that a cluster begins with. It is the default if there is no other.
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

/// The key of a class.
pub(super) fn class_key(claim: &PersistentVolumeClaim) -> Key {
    Key::new("", asked_class(claim).unwrap_or_default())
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
