//! Validation of a claim, and the choice of its first node.

use engenho_volume_api::{Parameters, VolumeSpec, quantity};
use engenho_volumes::storage::{amount, claim_access_modes, claim_spec, uid};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;

use crate::cluster::{Cordon, StorageNode, StorageNodes, claim_reference, requested_bytes};

/// Maximum number of nodes that an Event names.
const REASONS_MAX: usize = 3;

/// What the access modes for many nodes mean with this provisioner.
pub(crate) const SHARED_ON_ONE_NODE: &str = "all pods of this claim run on one node, and stop together if it fails; \
    pods that must be on different nodes, as those of a DaemonSet, need NFS or another shared file system";

pub(crate) fn is_shared_mode(mode: &str) -> bool {
    !mode.starts_with("ReadWriteOnce")
}

/// Returns a claim's first access mode for many nodes.
pub(super) fn shared_mode(claim: &PersistentVolumeClaim) -> Option<&String> {
    claim_access_modes(claim).iter().find(|mode| is_shared_mode(mode))
}

/// Returns the name of a claim's Volume and PersistentVolume.
pub(super) fn volume_name_for(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", uid(&claim.metadata))
}

/// Returns the spec of an empty volume for a claim, without its node, or the reason for an Event.
pub(super) fn spec(claim: &PersistentVolumeClaim, class: &StorageClass) -> Result<VolumeSpec, String> {
    let asked = claim_spec(claim);
    // Such a claim is meant for several nodes at once, as in the live migration of a virtual machine.
    if let Some(mode) = shared_mode(claim).filter(|_| asked.volume_mode.as_deref() == Some("Block")) {
        return Err(format!(
            "the access mode {mode} is not supported for a block volume, because it is attached to one node at a \
             time; use ReadWriteOnce"
        ));
    }
    if asked.selector.is_some() {
        return Err("claim.Spec.Selector is not supported".to_owned());
    }
    if asked.volume_attributes_class_name.is_some_and(|name| !name.is_empty()) {
        return Err("volumeAttributesClassName is not supported".to_owned());
    }
    let parameters = Parameters::parse(class.parameters.as_ref()).map_err(|error| error.to_string())?;
    let fs_type = (asked.volume_mode.as_deref() != Some("Block")).then_some(parameters.fs_type);
    let size_bytes =
        Parameters::size_for(requested_bytes(claim), fs_type.as_deref()).map_err(|error| error.to_string())?;
    let limit = amount(asked.resources.and_then(|resources| resources.limits).as_ref()).value();
    if limit > 0 && limit.unsigned_abs() < size_bytes {
        return Err(format!(
            "the volume needs {}, which is above the claim's limit",
            quantity(size_bytes).0
        ));
    }
    Ok(VolumeSpec {
        size_bytes,
        replicas: parameters.replicas,
        blank: fs_type.is_some(),
        fs_type,
        persistent_volume: volume_name_for(claim),
        claim: Some(claim_reference(claim)),
        provisioning: true,
        allowed_topologies: class.allowed_topologies.clone().unwrap_or_default(),
        ..VolumeSpec::default()
    })
}

/// Checks that a new volume can hold `source_bytes` of the volume `source`.
pub(crate) fn check_source(new: &VolumeSpec, source: &VolumeSpec, source_bytes: u64) -> Result<(), String> {
    match (&new.fs_type, &source.fs_type) {
        // A user could otherwise make the host's kernel mount bytes of their choice.
        (Some(_), None) | (None, Some(_)) => {
            Err("the volume mode cannot be converted; use the source's volumeMode".to_owned())
        }
        (Some(new), Some(old)) if new != old => Err(format!(
            "the source has {old}, not {new}; use a StorageClass with {old}"
        )),
        _ if new.size_bytes < source_bytes => Err(format!(
            "the claim is smaller than its source; request at least {}",
            quantity(source_bytes).0
        )),
        _ => Ok(()),
    }
}

/// Returns the scheduler's node if it fits. Without one, prefers `holders` of the source, then control members,
/// and then the most space.
pub(crate) fn first_node(
    spec: &VolumeSpec,
    selected: Option<&str>,
    holders: &[String],
    nodes: &StorageNodes,
) -> Result<String, String> {
    let (mut fitting, mut reasons) = (Vec::new(), Vec::new());
    for (name, node) in nodes
        .iter()
        .filter(|(name, _)| selected.is_none_or(|selected| selected == *name))
    {
        match misfit(spec, node, selected.is_some()) {
            Some(reason) => reasons.push(format!("node {name} {reason}")),
            None => fitting.push((holders.contains(name), node.is_control, node.available_bytes, name)),
        }
    }
    if let Some((.., name)) = fitting.into_iter().max() {
        return Ok(name.clone());
    }
    Err(match (reasons.len(), selected) {
        (0, Some(node)) => format!("node {node} offers no storage; check it with `engenho doctor`"),
        (0, None) => "no node offers storage; check the nodes with `engenho doctor`".to_owned(),
        (..=REASONS_MAX, _) => reasons.join("; "),
        (count, _) => format!(
            "none of {count} nodes fits, for example: {}",
            reasons[..REASONS_MAX].join("; ")
        ),
    })
}

/// Returns the reason that a node cannot take a volume's first replica. The scheduler may select a cordoned node.
fn misfit(spec: &VolumeSpec, node: &StorageNode, is_selected: bool) -> Option<String> {
    Some(if !node.is_within(&spec.allowed_topologies) {
        "is outside the class's allowedTopologies".to_owned()
    } else if let Some(problem) = &node.storage.problem {
        format!("cannot run volumes: {problem:.200}")
    } else if !node.is_usable() {
        "is down".to_owned()
    } else if node.cordon == Some(Cordon::Requested) && !is_selected {
        "is cordoned".to_owned()
    } else if node.cordon == Some(Cordon::Unhealthy) && !is_selected {
        "has a disk or network fault".to_owned()
    } else if node.available_bytes < spec.size_bytes {
        format!("does not have {} available for volumes", quantity(spec.size_bytes).0)
    } else {
        return None;
    })
}
