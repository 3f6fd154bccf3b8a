//! Validation of local-path claims, and construction of their PersistentVolumes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_controller_runtime::Key;
pub(crate) use engenho_volume_api::local_path::PROVISIONER;
use engenho_volume_api::local_path::{
    Config, MICROK8S, Root, SHARED, SHARED_NODE, is_known_parameter, is_provisioner, is_shared, shared_node,
};
use k8s_openapi::api::core::v1::{
    HostPathVolumeSource, LocalVolumeSource, Node, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm,
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, VolumeNodeAffinity,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::location;
use crate::binder::reference;
use crate::storage::{
    BIND_COMPLETED, PROVISIONED_BY, SELECTED_NODE, STORAGE, STORAGE_PROVISIONER, annotate, annotation,
    claim_access_modes, claim_class, claim_spec, default_annotation, is_default, is_terminating, name, uid,
    volume_name, volume_phase,
};
use crate::users::{claim_of, is_terminated, volumes};

/// StorageClass annotation whose value `false` leaves a class of another distribution to an external provisioner.
const BUILT_IN: &str = "engenho.io/built-in-provisioner";
/// Name of the initial StorageClass.
pub(super) const CLASS: &str = "local-path";
/// PV annotation that makes a directory without the volume's name a local-path volume. No node deletes it.
pub(super) const ADOPTED: &str = "engenho.io/local-path-adopted";
/// PV annotation that tells the kubelet whether it may create the directory. Once that has held data, a missing
/// directory means lost data.
const DIRECTORY: &str = "engenho.io/local-path-directory";
const DIRECTORY_PENDING: &str = "pending";
const DIRECTORY_CREATED: &str = "created";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// Annotations of a claim and of its class that select the PV's type, as in Rancher's provisioner.
const VOLUME_TYPE: &str = "volumeType";
const DEFAULT_VOLUME_TYPE: &str = "defaultVolumeType";

/// The cluster's state that a new volume depends on.
#[derive(Default)]
pub(super) struct Surroundings {
    pub config: Option<Config>,
    pub volumes: Vec<Arc<PersistentVolume>>,
}

/// A new volume.
pub(super) struct Planned {
    pub volume: PersistentVolume,
    /// The settings that it does not honour.
    pub warnings: Vec<String>,
    /// Facts on its place that the claim's owner may not expect.
    pub notes: Vec<String>,
}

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
        || (is_provisioner(&class.provisioner) && annotation(&class.metadata, BUILT_IN) != Some("false"))
}

/// Returns whether an unbound claim is assigned to this provisioner.
pub(super) fn needs_provisioning(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, STORAGE_PROVISIONER).is_some_and(is_provisioner)
        && annotation(&claim.metadata, BIND_COMPLETED).is_none()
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

/// Refuses a claim that no directory can serve.
fn check(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<(), ProvisionError> {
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
    if class.mount_options.as_ref().is_some_and(|options| !options.is_empty()) {
        return refused("mount options are not supported");
    }
    Ok(())
}

/// Returns a volume's root, and its host unless all nodes share that.
fn place<'a>(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&'a Node>,
    config: Option<&Config>,
) -> Result<(Root, Option<&'a String>), ProvisionError> {
    let node_name = node.map_or("", |node| name(&node.metadata));
    let root = match Root::choose(class, config, node_name, uid(&claim.metadata)) {
        Ok(root) if root.is_shared => return Ok((root, None)),
        Err(error) if !error.is_node_specific => return Err(ProvisionError::of_claim(error.message)),
        root => root,
    };
    // MicroK8s's provisioner accepts every mode, and the pods then share one node.
    let is_exclusive = |mode: &String| matches!(mode.as_str(), "ReadWriteOnce" | "ReadWriteOncePod");
    if class.provisioner != MICROK8S && !claim_access_modes(claim).iter().all(is_exclusive) {
        return Err(ProvisionError::of_claim(
            "only the access modes ReadWriteOnce and ReadWriteOncePod are supported",
        ));
    }
    let Some(node) = node else {
        return Err(match annotation(&claim.metadata, SELECTED_NODE) {
            Some(selected) => ProvisionError::of_node(format!("node {selected:?} not found")),
            None if class.provisioner == PROVISIONER => ProvisionError::of_claim(
                "no node was selected: the StorageClass needs volumeBindingMode WaitForFirstConsumer",
            ),
            None => ProvisionError::of_claim("no node is in the class's allowedTopologies and has a path for it"),
        });
    };
    let hostname = node.metadata.labels.as_ref().and_then(|labels| labels.get(HOSTNAME));
    let hostname =
        hostname.ok_or_else(|| ProvisionError::of_node(format!("node {node_name:?} has no label {HOSTNAME}")))?;
    let root = root.map_err(|error| ProvisionError::of_node(error.message))?;
    Ok((root, Some(hostname)))
}

/// Returns a warning for each setting of the class and of the configuration that has no effect.
fn ignored_settings(class: &StorageClass, config: Option<&Config>) -> Vec<String> {
    let keys = class.parameters.iter().flat_map(BTreeMap::keys);
    let unknown = keys.filter(|key| !is_known_parameter(&class.provisioner, key));
    let mut warnings = Vec::from_iter(unknown.map(|key| format!("the parameter {key} of the StorageClass is ignored")));
    warnings.extend(config.filter(|config| !config.ignored().is_empty()).map(|config| {
        format!(
            "your {} in {config} does not run, so the volume is a plain directory: install Rancher's \
             local-path-provisioner if you need it",
            config.ignored().join(", ")
        )
    }));
    warnings
}

/// Builds the volume for a claim: a dedicated directory on the given node, or on a shared file system.
///
/// # Errors
/// The claim or its class requests an unsupported feature, or the node is missing or has no directory.
pub(super) fn provision(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    around: &Surroundings,
) -> Result<Planned, ProvisionError> {
    check(claim, class)?;
    let (spec, volume) = (claim_spec(claim), volume_name_for(claim));
    let (root, hostname) = place(claim, class, node, around.config.as_ref())?;
    // The type `local` needs a node affinity.
    let is_local = wants_local_type(claim, class)? && !root.is_shared;
    let path = location::directory(claim, class, &root, &around.volumes).map_err(ProvisionError::of_claim)?;
    let mut annotations = BTreeMap::from([
        (PROVISIONED_BY.to_owned(), PROVISIONER.to_owned()),
        (DIRECTORY.to_owned(), DIRECTORY_PENDING.to_owned()),
    ]);
    let scripts = around.config.as_ref().filter(|_| class.provisioner != MICROK8S);
    let mut warnings = ignored_settings(class, scripts);
    let mut retained = scripts
        .filter(|config| config.has_own_teardown())
        .map(|_| "your teardown script might have kept the data");
    if path.rsplit('/').next() != Some(volume.as_str()) {
        annotations.insert(ADOPTED.to_owned(), path.clone());
        retained = Some("pathPattern does not end with /{{ .PVName }}");
    }
    let mut policy = class.reclaim_policy.clone();
    if let Some(reason) = retained.filter(|_| policy.as_deref() == Some("Delete")) {
        policy = Some("Retain".to_owned());
        warnings.push(format!(
            "the volume gets the reclaim policy Retain, because {reason}: remove {path} yourself after the claim"
        ));
    }
    let notes = Vec::from_iter(root.replaced.iter().map(|replaced| {
        format!(
            "the volume is in {}, because an uninstaller deletes {replaced}",
            root.path
        )
    }));
    if root.is_shared {
        annotations.insert(SHARED.to_owned(), "true".to_owned());
    }
    let requests = spec
        .resources
        .as_ref()
        .and_then(|resources| resources.requests.as_ref());
    let size = requests
        .and_then(|requests| requests.get(STORAGE))
        .cloned()
        .unwrap_or(Quantity("0".into()));
    let volume = PersistentVolume {
        metadata: ObjectMeta {
            name: Some(volume),
            annotations: Some(annotations),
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
            node_affinity: hostname.map(|hostname| only_on(hostname)),
            persistent_volume_reclaim_policy: policy,
            storage_class_name: claim_class(claim).map(str::to_owned),
            volume_attributes_class_name: spec.volume_attributes_class_name,
            volume_mode: Some("Filesystem".into()),
            ..PersistentVolumeSpec::default()
        }),
        status: None,
    };
    Ok(Planned {
        volume,
        warnings,
        notes,
    })
}

/// Returns whether a claim asks for a `local` volume, as opposed to a `hostPath` one.
fn wants_local_type(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<bool, ProvisionError> {
    let of_class = annotation(&class.metadata, DEFAULT_VOLUME_TYPE);
    match annotation(&claim.metadata, VOLUME_TYPE).or(of_class) {
        None => Ok(class.provisioner != MICROK8S),
        Some(asked) if asked.eq_ignore_ascii_case("local") => Ok(true),
        Some(asked) if asked.eq_ignore_ascii_case("hostPath") => Ok(false),
        Some(_) => Err(ProvisionError::of_claim(format!(
            "the annotations {VOLUME_TYPE} and {DEFAULT_VOLUME_TYPE} must be local or hostPath"
        ))),
    }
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
fn awaits_first_use(volume: &PersistentVolume) -> bool {
    annotation(&volume.metadata, PROVISIONED_BY) == Some(PROVISIONER)
        && annotation(&volume.metadata, DIRECTORY) != Some(DIRECTORY_CREATED)
        && volume_phase(volume) == "Bound"
}

/// Returns whether the annotations of a volume depend on the Pods that use it.
pub(super) fn follows_pods(volume: &PersistentVolume) -> bool {
    awaits_first_use(volume) || (is_shared(volume) && volume_phase(volume) == "Bound")
}

/// Returns the volume with the marks of its use by `users`, which have mounted it: that its directory exists, and the
/// node in charge of a shared one. That node changes only when all running Pods are elsewhere, where their backup hooks
/// must run.
pub(super) fn mark_used(volume: &PersistentVolume, users: &[Arc<Pod>]) -> PersistentVolume {
    fn node_of(pod: &Pod) -> Option<&str> {
        pod.spec.as_ref()?.node_name.as_deref()
    }
    let mut next = volume.clone();
    if !users.is_empty() {
        annotate(&mut next.metadata, DIRECTORY, DIRECTORY_CREATED);
    }
    let running = users
        .iter()
        .filter(|pod| !is_terminating(&pod.metadata) && !is_terminated(pod));
    let running = Vec::from_iter(running.filter_map(|pod| node_of(pod)));
    let current = shared_node(volume);
    let node = current
        .filter(|node| running.is_empty() || running.contains(node))
        .or(running.first().copied())
        .or_else(|| users.iter().find_map(|pod| node_of(pod)));
    if let Some(node) = node.filter(|_| is_shared(volume)) {
        annotate(&mut next.metadata, SHARED_NODE, node);
    }
    next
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
