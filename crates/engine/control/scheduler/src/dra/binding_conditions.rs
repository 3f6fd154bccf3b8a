//! Device binding conditions (KEP-5007): conditions that a driver must report before a pod is bound.

use engenho_features::{Feature, Features};
use k8s_openapi::api::resource::v1::{AllocationResult, DeviceRequestAllocationResult, ResourceClaim};

use super::claims;

/// The reason that a claim's devices will not become ready.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BindingError {
    /// One of a device's `bindingFailureConditions` is true.
    #[error("device binding failed: claim={claim}, reason={reason}, message={message:?}")]
    Failed {
        claim: String,
        reason: String,
        message: String,
    },
    /// `bindingTimeout` has passed since the allocation.
    #[error("device binding timeout: claim={claim}")]
    TimedOut { claim: String },
}

/// Returns whether the scheduler waits for binding conditions.
pub fn are_enabled(features: Features) -> bool {
    features.enabled(Feature::DRADeviceBindingConditions) && features.enabled(Feature::DRAResourceClaimDeviceStatus)
}

fn required(result: &DeviceRequestAllocationResult) -> &[String] {
    result.binding_conditions.as_deref().unwrap_or_default()
}

/// Returns whether one of the allocated devices has binding conditions.
pub fn apply_to(allocation: &AllocationResult) -> bool {
    claims::results(allocation)
        .iter()
        .any(|result| !required(result).is_empty())
}

/// Returns whether a claim is allocated and all its binding conditions are true.
///
/// # Errors
/// A device has failed, or was not ready within `timeout_ms` of the allocation.
pub fn are_met(claim: &ResourceClaim, now_unix_ms: u64, timeout_ms: u64) -> Result<bool, BindingError> {
    let Some(allocation) = claims::allocation(claim) else {
        return Ok(false);
    };
    let name = || claim.metadata.name.clone().unwrap_or_default();
    let mut met = true;
    for result in claims::results(allocation)
        .iter()
        .filter(|result| !required(result).is_empty())
    {
        let statuses = claim.status.iter().flat_map(|status| &status.devices).flatten();
        let true_ones: Vec<_> = statuses
            .filter(|status| {
                status.driver == result.driver && status.pool == result.pool && status.device == result.device
            })
            .filter(|status| status.share_id.is_none() || status.share_id == result.share_id)
            .flat_map(|status| &status.conditions)
            .flatten()
            .filter(|condition| condition.status == "True")
            .collect();
        let failures = result.binding_failure_conditions.as_deref().unwrap_or_default();
        if let Some(failed) = true_ones.iter().find(|condition| failures.contains(&condition.type_)) {
            return Err(BindingError::Failed {
                claim: name(),
                reason: failed.reason.clone(),
                message: failed.message.clone(),
            });
        }
        met &= required(result)
            .iter()
            .all(|kind| true_ones.iter().any(|condition| condition.type_ == *kind));
    }
    let since = allocation.allocation_timestamp.as_ref();
    let since_ms = since.map(|time| u64::try_from(time.0.as_millisecond()).unwrap_or(0));
    if !met && since_ms.is_some_and(|since_ms| since_ms.saturating_add(timeout_ms) < now_unix_ms) {
        return Err(BindingError::TimedOut { claim: name() });
    }
    Ok(met)
}
