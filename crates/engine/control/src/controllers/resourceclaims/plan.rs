//! Decisions of the ResourceClaim controller.

use std::sync::Arc;

use engenho_controller_runtime::{controller_of, controller_reference};
use engenho_features::KubernetesVersion;
use engenho_scheduler::resource_claims::{self, ClaimName};
use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// Annotation of a generated claim that names its entry in the pod's `spec.resourceClaims`.
const ENTRY_ANNOTATION: &str = "resource.kubernetes.io/pod-claim-name";
/// Longest `generateName`. With the random suffix, the name stays within 63 characters.
const PREFIX_MAX: usize = 57;

/// The next action for one entry of a pod's `spec.resourceClaims`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Need<'a> {
    Nothing,
    /// The claim of this name was generated, but the pod's status does not name it.
    Record(&'a str),
    /// Generate a claim from the template of this name.
    Generate(&'a str),
}

/// The changes to make to a claim.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Release {
    /// The new `status.reservedFor`, if a consumer is to be removed.
    pub reserved_for: Option<Vec<ResourceClaimConsumerReference>>,
    /// Clear the allocation and remove the finalizer.
    pub deallocate: bool,
    /// Delete the claim: the pod that it was generated for is done.
    pub delete: bool,
}

/// Returns whether a pod has a node.
pub(super) fn is_bound(pod: &Pod) -> bool {
    let node = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref());
    node.is_some_and(|node| !node.is_empty())
}

/// Returns whether a pod will never run again. A terminating pod on a node still uses its devices.
pub(super) fn is_done(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed")) || pod.metadata.deletion_timestamp.is_some() && !is_bound(pod)
}

/// Returns whether claims are still generated and reserved for a pod.
pub(super) fn wants_claims(pod: &Pod) -> bool {
    !resource_claims::entries(pod).is_empty() && pod.metadata.deletion_timestamp.is_none() && !is_done(pod)
}

/// Decides about one entry. `owned` are the claims that the pod controls.
pub(super) fn need<'a>(pod: &Pod, entry: &'a PodResourceClaim, owned: &'a [Arc<ResourceClaim>]) -> Need<'a> {
    let Some(template) = &entry.resource_claim_template_name else {
        return Need::Nothing;
    };
    let mut names = owned.iter().filter_map(|claim| claim.metadata.name.as_deref());
    match ClaimName::of(pod, entry) {
        ClaimName::External(_) | ClaimName::NotNeeded => return Need::Nothing,
        ClaimName::Generated(recorded) if names.any(|name| name == recorded) => return Need::Nothing,
        ClaimName::Generated(_) | ClaimName::NotCreated => {}
    }
    let is_for_entry = |claim: &&Arc<ResourceClaim>| {
        let annotations = claim.metadata.annotations.as_ref();
        annotations.and_then(|all| all.get(ENTRY_ANNOTATION)) == Some(&entry.name)
    };
    let generated = owned
        .iter()
        .find(is_for_entry)
        .and_then(|claim| claim.metadata.name.as_deref());
    generated.map_or(Need::Generate(template), Need::Record)
}

/// Returns the claim to create for the pod's entry `entry`.
pub(super) fn generate(
    pod: &Pod,
    entry: &str,
    template: &ResourceClaimTemplate,
    kubernetes: KubernetesVersion,
) -> ResourceClaim {
    let mut owner = controller_reference(pod);
    if kubernetes >= KubernetesVersion::V1_36 {
        owner.block_owner_deletion = None;
    }
    let template = template.spec.clone().unwrap_or_default();
    let given = template.metadata.unwrap_or_default();
    let mut annotations = given.annotations.unwrap_or_default();
    annotations.insert(ENTRY_ANNOTATION.to_owned(), entry.to_owned());
    ResourceClaim {
        metadata: ObjectMeta {
            generate_name: Some(name_prefix(pod.metadata.name.as_deref().unwrap_or_default(), entry)),
            namespace: pod.metadata.namespace.clone(),
            owner_references: Some(vec![owner]),
            annotations: Some(annotations),
            labels: given.labels,
            ..ObjectMeta::default()
        },
        spec: Some(template.spec.unwrap_or_default()),
        status: None,
    }
}

/// Returns `POD-ENTRY-`. If that is too long, both names are shortened in proportion.
pub(super) fn name_prefix(pod: &str, entry: &str) -> String {
    let full = format!("{pod}-{entry}-");
    if full.len() <= PREFIX_MAX {
        return full;
    }
    let shorten = |name: &str| -> String { name.chars().take(name.len() * PREFIX_MAX / full.len()).collect() };
    // A cut after a dot, or before the first character, would give an invalid name.
    let prefix = format!("{}-{}", shorten(pod).trim_end_matches('.'), shorten(entry));
    prefix.trim_start_matches('-').to_owned()
}

/// Returns whether a claim must be reserved for a pod that got its node without the scheduler.
pub(super) fn needs_reservation(pod: &Pod, name: ClaimName<'_>, claim: &ResourceClaim) -> bool {
    is_bound(pod)
        && (matches!(name, ClaimName::External(_)) || resource_claims::is_owned_by(claim, pod))
        && claim.metadata.deletion_timestamp.is_none()
        && resource_claims::allocation(claim).is_some()
        && !resource_claims::is_reserved_for(claim, pod)
        && resource_claims::reserved_for(claim).len() < resource_claims::RESERVED_FOR_MAX
}

/// Decides about one claim. `pod_named` looks up a pod in the claim's namespace.
pub(super) fn release(claim: &ResourceClaim, pod_named: impl Fn(&str) -> Option<Arc<Pod>>) -> Release {
    let may_run = |pod: Arc<Pod>, uid: &str| pod.metadata.uid.as_deref() == Some(uid) && !is_done(&pod);
    // Consumers other than pods are managed by the component that added them.
    let stays = |consumer: &&ResourceClaimConsumerReference| {
        let is_pod = consumer.api_group.as_deref().unwrap_or_default().is_empty() && consumer.resource == "pods";
        !is_pod || pod_named(&consumer.name).is_some_and(|pod| may_run(pod, &consumer.uid))
    };
    let before = resource_claims::reserved_for(claim);
    let after: Vec<_> = before.iter().filter(stays).cloned().collect();
    let (shrinks, is_unused) = (after.len() < before.len(), after.is_empty());
    let is_deleted = claim.metadata.deletion_timestamp.is_some();
    // If the owner is gone altogether, the garbage collector deletes the claim.
    let owner = controller_of(&claim.metadata).filter(|owner| owner.api_version == "v1" && owner.kind == "Pod");
    let owner_is_done = owner.is_some_and(|owner| pod_named(&owner.name).is_some_and(|pod| !may_run(pod, &owner.uid)));
    Release {
        reserved_for: shrinks.then_some(after),
        // Without the finalizer, something other than the scheduler allocated the claim and is in charge of it.
        deallocate: is_unused && (shrinks || is_deleted) && resource_claims::is_protected(claim),
        delete: is_unused && owner_is_done && !is_deleted,
    }
}
