//! The directory of a new volume, and the node of a claim that binds before its pod is scheduled.

use std::path::Path;
use std::sync::Arc;

use engenho_apimachinery::json_selector;
use engenho_volume_api::local_path::{
    Config, PATTERN, Root, UNSAFE_PATTERN, check_overlap, expand_pattern, is_known_parameter,
};
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::plan::volume_name_for;
use crate::storage::{annotation, claim_ref, name, uid};

fn parameter<'a>(class: &'a StorageClass, key: &str) -> Option<&'a str> {
    let value = class.parameters.as_ref()?.get(key)?;
    is_known_parameter(&class.provisioner, key).then_some(value.as_str())
}

/// Returns the directory of a claim's volume below `root`.
///
/// # Errors
/// The class's pattern fails, or the directory could expose other data.
pub(super) fn directory(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    root: &Root,
    volumes: &[Arc<PersistentVolume>],
) -> Result<String, String> {
    let volume = volume_name_for(claim);
    let is_unsafe = parameter(class, UNSAFE_PATTERN).or(annotation(&class.metadata, UNSAFE_PATTERN));
    let is_unsafe = matches!(is_unsafe, Some("true" | "True" | "TRUE" | "t" | "T" | "1"));
    let below = match parameter(class, PATTERN) {
        Some(pattern) => expand_pattern(pattern, &volume, &claim.metadata, is_unsafe)?,
        None => format!("/{volume}"),
    };
    if !root.is_trusted && !below.contains(uid(&claim.metadata)) {
        return Err(format!(
            "with this {PATTERN}, a volume can be an existing directory: move local-path-config to kube-system, or \
             set the class's parameter nodePath"
        ));
    }
    let directory = format!("{}{below}", root.path);
    let may_share = |other: &PersistentVolume| {
        let is_predecessor = claim_ref(other)
            .is_some_and(|old| old.namespace == claim.metadata.namespace && old.name == claim.metadata.name);
        is_predecessor || is_unsafe
    };
    let others = volumes.iter().map(Arc::as_ref);
    check_overlap(Path::new(&directory), Path::new(&root.path), others, may_share)
        .map_err(|overlap| format!("{overlap}: rename the claim, or change the path"))?;
    Ok(directory)
}

/// Chooses the node of a claim with the binding mode Immediate. The claims of a namespace get the same one, so that a pod
/// can mount several, unless their `pods` select another.
pub(super) fn choose_node(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    config: Option<&Config>,
    pods: &[Arc<Pod>],
    nodes: Vec<Arc<Node>>,
) -> Option<Arc<Node>> {
    let is_allowed = |node: &Arc<Node>| {
        let labels = json!(node.metadata.labels);
        let terms = class.allowed_topologies.as_deref().unwrap_or_default();
        let is_in_topology = terms.iter().any(|term| {
            let mut wanted = term.match_label_expressions.iter().flatten();
            wanted.all(|one| one.values.iter().any(|value| labels[&one.key] == *value))
        });
        (terms.is_empty() || is_in_topology) && Root::choose(class, config, name(&node.metadata), "").is_ok()
    };
    let rank = |node: &Arc<Node>| {
        let (own, labels) = (name(&node.metadata), json!(node.metadata.labels));
        let is_selected = pods.iter().filter_map(|pod| pod.spec.as_ref()).all(|spec| {
            spec.node_name.as_deref().is_none_or(|wanted| wanted == own)
                && json_selector::matches(&json!({"matchLabels": spec.node_selector}), &labels)
        });
        // A node that is cordoned or not ready has a taint too.
        let mut taints = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        let is_open = taints.all(|taint| taint.effect == "PreferNoSchedule");
        let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
        (
            is_selected,
            is_open,
            Sha256::digest(format!("{namespace}/{own}")).to_vec(),
        )
    };
    nodes.into_iter().filter(is_allowed).max_by_key(rank)
}
