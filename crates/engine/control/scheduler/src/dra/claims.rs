//! References from pods to ResourceClaims. Shared by the scheduler and the ResourceClaim controller.

use k8s_openapi::api::core::v1::{Pod, PodResourceClaim};
use k8s_openapi::api::resource::v1::{
    AllocationResult, DeviceClaim, DeviceRequest, DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule,
    DeviceToleration, ResourceClaim, ResourceClaimConsumerReference,
};

/// Keeps an allocated claim from being deleted while pods use it.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";
/// The API's limit on `status.reservedFor`.
pub const RESERVED_FOR_MAX: usize = 256;
/// The API's limit on `status.allocation.devices.results`.
pub(crate) const DEVICES_MAX: usize = 32;
/// Marks a claim that the scheduler generated for a pod's extended resources.
pub(crate) const EXTENDED_ANNOTATION: &str = "resource.kubernetes.io/extended-resource-claim";

/// The ResourceClaim behind one entry of a pod's `spec.resourceClaims`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimName<'a> {
    /// The pod's spec names the claim.
    External(&'a str),
    /// The claim was generated from a template, and the pod must own it.
    Generated(&'a str),
    /// The pod's status records that the entry needs no claim.
    NotNeeded,
    /// The claim has not been generated yet.
    NotCreated,
}

impl<'a> ClaimName<'a> {
    /// Resolves an entry through the pod's spec and `status.resourceClaimStatuses`.
    pub fn of(pod: &'a Pod, entry: &'a PodResourceClaim) -> Self {
        if let Some(name) = &entry.resource_claim_name {
            return Self::External(name);
        }
        let mut statuses = pod
            .status
            .iter()
            .flat_map(|status| &status.resource_claim_statuses)
            .flatten();
        match statuses.find(|status| status.name == entry.name) {
            Some(status) => status
                .resource_claim_name
                .as_deref()
                .map_or(Self::NotNeeded, Self::Generated),
            None => Self::NotCreated,
        }
    }

    /// Returns the claim's name, if it has one.
    pub fn name(self) -> Option<&'a str> {
        match self {
            Self::External(name) | Self::Generated(name) => Some(name),
            Self::NotNeeded | Self::NotCreated => None,
        }
    }
}

/// Returns a pod's `spec.resourceClaims`.
pub fn entries(pod: &Pod) -> &[PodResourceClaim] {
    let entries = pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref());
    entries.unwrap_or_default()
}

/// Returns the names of the claims that a pod is known to use.
pub fn names(pod: &Pod) -> impl Iterator<Item = &str> {
    entries(pod).iter().filter_map(|entry| ClaimName::of(pod, entry).name())
}

/// Returns the name of the claim in a pod's `status.extendedResourceClaimStatus`.
pub fn extended_name(pod: &Pod) -> Option<&str> {
    let status = pod.status.as_ref()?.extended_resource_claim_status.as_ref()?;
    Some(status.resource_claim_name.as_str())
}

/// Returns the `generateName` of the claim for a pod's extended resources.
pub(crate) fn extended_prefix(pod: &Pod) -> String {
    format!(
        "{}-extended-resources-",
        pod.metadata.name.as_deref().unwrap_or_default()
    )
}

/// Returns whether a claim was generated for a pod's extended resources.
pub fn is_extended(claim: &ResourceClaim) -> bool {
    let annotations = claim.metadata.annotations.as_ref();
    annotations
        .and_then(|all| all.get(EXTENDED_ANNOTATION))
        .is_some_and(|value| value == "true")
}

/// Returns `spec.devices`.
pub(crate) fn devices(claim: &ResourceClaim) -> Option<&DeviceClaim> {
    claim.spec.as_ref()?.devices.as_ref()
}

/// Returns `spec.devices.requests`.
pub(crate) fn requests(claim: &ResourceClaim) -> &[DeviceRequest] {
    let requests = devices(claim).and_then(|devices| devices.requests.as_deref());
    requests.unwrap_or_default()
}

/// Returns the allocated devices.
pub fn results(allocation: &AllocationResult) -> &[DeviceRequestAllocationResult] {
    let results = allocation
        .devices
        .as_ref()
        .and_then(|devices| devices.results.as_deref());
    results.unwrap_or_default()
}

/// Returns whether a claim's toleration matches a device's taint.
pub fn tolerates(toleration: &DeviceToleration, taint: &DeviceTaint) -> bool {
    let covers = |own: Option<&str>, other: &str| own.is_none_or(|own| own.is_empty() || own == other);
    let value_matches = match toleration.operator.as_deref().unwrap_or_default() {
        "" | "Equal" => toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default(),
        operator => operator == "Exists",
    };
    value_matches
        && covers(toleration.effect.as_deref(), &taint.effect)
        && covers(toleration.key.as_deref(), &taint.key)
}

/// Returns whether a DeviceTaintRule selects a device. A rule without a selector selects none.
pub fn rule_selects(rule: &DeviceTaintRule, driver: &str, pool: &str, device: &str) -> bool {
    rule.spec.device_selector.as_ref().is_some_and(|selector| {
        let wanted = [
            (&selector.driver, driver),
            (&selector.pool, pool),
            (&selector.device, device),
        ];
        wanted
            .into_iter()
            .all(|(wanted, name)| wanted.as_deref().is_none_or(|wanted| wanted == name))
    })
}

/// Returns `status.allocation`.
pub fn allocation(claim: &ResourceClaim) -> Option<&AllocationResult> {
    claim.status.as_ref()?.allocation.as_ref()
}

/// Returns `status.reservedFor`.
pub fn reserved_for(claim: &ResourceClaim) -> &[ResourceClaimConsumerReference] {
    let consumers = claim.status.as_ref().and_then(|status| status.reserved_for.as_deref());
    consumers.unwrap_or_default()
}

/// Returns whether the pod is in `status.reservedFor`.
pub fn is_reserved_for(claim: &ResourceClaim, pod: &Pod) -> bool {
    let uid = pod.metadata.uid.as_deref();
    reserved_for(claim).iter().any(|consumer| Some(&*consumer.uid) == uid)
}

/// Adds the pod to `status.reservedFor`.
pub fn reserve(claim: &mut ResourceClaim, pod: &Pod) {
    let consumers = claim
        .status
        .get_or_insert_default()
        .reserved_for
        .get_or_insert_default();
    consumers.push(ResourceClaimConsumerReference {
        api_group: None,
        resource: "pods".to_owned(),
        name: pod.metadata.name.clone().unwrap_or_default(),
        uid: pod.metadata.uid.clone().unwrap_or_default(),
    });
}

/// Returns whether the pod is the claim's controlling owner.
pub fn is_owned_by(claim: &ResourceClaim, pod: &Pod) -> bool {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    owners.any(|owner| owner.controller == Some(true) && Some(&owner.uid) == pod.metadata.uid.as_ref())
}

/// Returns whether the claim carries [`FINALIZER`].
pub fn is_protected(claim: &ResourceClaim) -> bool {
    claim.metadata.finalizers.iter().flatten().any(|name| name == FINALIZER)
}

/// Returns `namespace/name`.
pub(crate) fn key_of(claim: &ResourceClaim) -> String {
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    format!("{namespace}/{}", claim.metadata.name.as_deref().unwrap_or_default())
}

/// Returns `metadata.uid`.
pub(crate) fn uid_of(claim: &ResourceClaim) -> &str {
    claim.metadata.uid.as_deref().unwrap_or_default()
}

/// The scheduler's decision about one claim of a placed pod. PreBind writes it to the claim's status.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimBinding {
    /// `namespace/name` of the claim.
    pub key: String,
    /// UID of the claim.
    pub uid: String,
    /// The allocation that the choice of node rests on.
    pub allocation: AllocationResult,
    /// True if the allocation is new. Otherwise the claim has it already and only needs the reservation.
    pub is_new: bool,
}

// An allocation holds strings and JSON, whose equality is reflexive.
impl Eq for ClaimBinding {}

/// An unused claim whose allocation keeps a pod off every node. PostFilter clears it, or deletes the claim if it
/// was generated for the pod's extended resources.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deallocation {
    /// `namespace/name` of the claim.
    pub key: String,
    /// The version that was seen to be unused: the precondition of the write.
    pub resource_version: String,
}
