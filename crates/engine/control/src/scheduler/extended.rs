//! Creation and deletion of the ResourceClaim for a pod's extended resources.

use engenho_controller_runtime::{ControlError, Delete, Key};
use engenho_scheduler::ExtendedClaim;
use engenho_scheduler::resource_claims::{self, ClaimBinding, FINALIZER};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::{Value, json};

use super::claims::pre_bind_failure;
use super::{Scheduler, split};

impl Scheduler {
    /// Creates the claim, and moves the assumed devices from the placeholder in `binding` to it.
    pub(super) async fn create_extended_claim(
        &self,
        claim: &ResourceClaim,
        binding: &mut ClaimBinding,
    ) -> Result<(), ControlError> {
        let created = self
            .objects
            .create(claim)
            .await
            .map_err(|error| pre_bind_failure(format!("create claim for extended resources: {error}")))?;
        let placeholder = binding.clone();
        binding.key = Key::of(&created).to_string();
        binding.uid = created.metadata.uid.unwrap_or_default();
        let mut state = self.state.lock();
        state.cluster.devices.assume(std::slice::from_ref(&*binding));
        state.cluster.devices.settle(&placeholder, None);
        Ok(())
    }

    /// Sets the pod's `extendedResourceClaimStatus` to a new claim, or clears it if it names a claim that is not used.
    pub(super) async fn record_extended_claim(
        &self,
        pod: &Pod,
        new: Option<&ExtendedClaim>,
        bindings: &[ClaimBinding],
    ) -> Result<(), ControlError> {
        let status = match (new, resource_claims::extended_name(pod)) {
            (Some(new), _) => {
                let key = split(&bindings[new.binding].key);
                json!({"resourceClaimName": &*key.name, "requestMappings": new.mappings})
            }
            (None, Some(old)) if bindings.iter().all(|binding| *split(&binding.key).name != *old) => Value::Null,
            (None, _) => return Ok(()),
        };
        let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"extendedResourceClaimStatus": status}});
        self.objects
            .merge::<Pod>(&Key::of(pod), "status", &patch)
            .await
            .map(drop)
    }

    /// Deletes a claim, provided that it is still at `version`.
    pub(super) async fn delete_extended_claim(&self, claim: &ResourceClaim, version: &str) -> Result<(), ControlError> {
        let key = Key::of(claim);
        let mut finalizers = claim.metadata.finalizers.clone().unwrap_or_default();
        finalizers.retain(|name| name != FINALIZER);
        let patch = json!({"metadata": {"resourceVersion": version, "finalizers": finalizers}});
        let claim: ResourceClaim = self.objects.merge(&key, "", &patch).await?;
        let how = Delete {
            uid: claim.metadata.uid.as_deref(),
            resource_version: claim.metadata.resource_version.as_deref(),
            ..Delete::default()
        };
        self.objects.delete::<ResourceClaim>(&key, &how).await
    }

    /// Unreserve: deletes the claim that a failed PreBind created. If that fails too, the pod's next attempt reuses or
    /// deletes it.
    pub(super) async fn discard_extended_claim(&self, binding: &ClaimBinding) {
        let Some(claim) = self.context.cache.get::<ResourceClaim>(&split(&binding.key)) else {
            return;
        };
        let version = claim.metadata.resource_version.as_deref().unwrap_or_default();
        if let Err(error) = self.delete_extended_claim(&claim, version).await {
            tracing::debug!(claim = %binding.key, %error, "failed to delete extended resource claim");
        }
    }
}
