//! The API writes of the DynamicResources plugin: PreBind, Unreserve and PostFilter.

use std::collections::BTreeMap;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, times};
use engenho_scheduler::resource_claims::{self, ClaimBinding, Deallocation};
use engenho_scheduler::{Event, Placement, binding_conditions};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::resource::v1::ResourceClaim;
use serde_json::json;

use super::slots::Slot;
use super::{Scheduler, State, hash, split};

/// Maximum number of attempts to update a claim on conflict.
const ATTEMPTS_MAX: usize = 8;
/// Interval at which a waiting pod checks the binding timeouts of its claims.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// By claim UID, the resourceVersion at which an allocation was sent and not definitely rejected.
pub(super) type Written = BTreeMap<String, u64>;

fn failure(what: String) -> ControlError {
    ControlError::Other { what }
}

pub(super) fn pre_bind_failure(cause: impl std::fmt::Display) -> ControlError {
    failure(format!("running PreBind plugin \"DynamicResources\": {cause}"))
}

impl Scheduler {
    /// PreBind: stores new allocations and reserves every claim for the pod.
    pub(super) async fn reserve_claims(
        &self,
        pod: &Pod,
        claims: &[ClaimBinding],
        written: &mut Written,
    ) -> Result<(), ControlError> {
        for binding in claims {
            let _guard = self.claim_locks[hash(&binding.uid) as usize % self.claim_locks.len()]
                .lock()
                .await;
            let mut attempts = 1;
            while let Err(error) = self.reserve_claim(pod, binding, written).await {
                if !error.is_conflict() || attempts == ATTEMPTS_MAX {
                    return Err(pre_bind_failure(error));
                }
                attempts += 1;
            }
        }
        Ok(())
    }

    /// One attempt. Every write is conditional on the version that was checked.
    async fn reserve_claim(
        &self,
        pod: &Pod,
        binding: &ClaimBinding,
        written: &mut Written,
    ) -> Result<(), ControlError> {
        let key = split(&binding.key);
        self.context.cache.wait_for_sync().await?;
        let found = self.context.cache.get::<ResourceClaim>(&key);
        let is_usable = |claim: &&ResourceClaim| {
            claim.metadata.uid.as_ref() == Some(&binding.uid) && claim.metadata.deletion_timestamp.is_none()
        };
        let Some(mut claim) = found.as_deref().filter(is_usable).cloned() else {
            return Err(failure(format!("claim {key} got deleted in the meantime")));
        };
        match resource_claims::allocation(&claim) {
            None if binding.is_new => {}
            None => return Err(failure(format!("claim {key} got deallocated in the meantime"))),
            Some(stored)
                if stored.devices != binding.allocation.devices
                    || stored.node_selector != binding.allocation.node_selector =>
            {
                return Err(failure(format!("claim {key} got allocated elsewhere in the meantime")));
            }
            Some(_) if resource_claims::is_reserved_for(&claim, pod) => return Ok(()),
            Some(_) => {
                resource_claims::reserve(&mut claim, pod);
                return self.objects.set_status(&claim).await;
            }
        }
        if !resource_claims::is_protected(&claim) {
            let mut finalizers = claim.metadata.finalizers.take().unwrap_or_default();
            finalizers.push(resource_claims::FINALIZER.to_owned());
            let patch =
                json!({"metadata": {"resourceVersion": claim.metadata.resource_version, "finalizers": finalizers}});
            claim = self.objects.merge(&key, "", &patch).await?;
        }
        let mut allocation = binding.allocation.clone();
        if binding_conditions::are_enabled(self.features) {
            allocation.allocation_timestamp = Some(times::typed(self.context.now_unix_ms()));
        }
        claim.status.get_or_insert_default().allocation = Some(allocation);
        resource_claims::reserve(&mut claim, pod);
        let result = self.objects.set_status(&claim).await;
        if !matches!(result, Err(ControlError::Api { code: 400..500, .. })) {
            let version = claim
                .metadata
                .resource_version
                .as_deref()
                .and_then(|version| version.parse().ok());
            written.insert(binding.uid.clone(), version.unwrap_or(u64::MAX));
        }
        result
    }

    /// PreBind: waits until the drivers report the binding conditions of all allocated devices.
    pub(super) async fn await_binding_conditions(
        &self,
        pod: &Pod,
        placement: &Placement,
        timeout_ms: u64,
        slot: &mut Slot,
    ) -> Result<(), ControlError> {
        let must_wait = placement
            .claims
            .iter()
            .any(|binding| binding_conditions::apply_to(&binding.allocation));
        if !must_wait || !binding_conditions::are_enabled(self.features) {
            return Ok(());
        }
        let message = format!("waiting for binding conditions for device on node {}", placement.node);
        self.recorder.normal(pod, "BindingConditionsPending", message);
        slot.release();
        let mut changes = self.device_claims.subscribe();
        self.context.cache.wait_for_sync().await?;
        let started = tokio::time::Instant::now();
        while !self.are_devices_ready(pod, &placement.claims, timeout_ms)? {
            let left = Duration::from_millis(timeout_ms).saturating_sub(started.elapsed());
            if left.is_zero() {
                return Err(pre_bind_failure("device binding timeout: context deadline exceeded"));
            }
            let _ = tokio::time::timeout(left.min(TIMEOUT_CHECK_INTERVAL), changes.changed()).await;
        }
        Ok(())
    }

    fn are_devices_ready(&self, pod: &Pod, claims: &[ClaimBinding], timeout_ms: u64) -> Result<bool, ControlError> {
        let mut ready = true;
        for binding in claims {
            let key = split(&binding.key);
            let claim = self.context.cache.get::<ResourceClaim>(&key);
            // The reservation also ends when the pod is deleted.
            let Some(claim) = claim.filter(|claim| resource_claims::is_reserved_for(claim, pod)) else {
                return Err(pre_bind_failure(format!("claim {key} got deallocated in the meantime")));
            };
            ready &= binding_conditions::are_met(&claim, self.context.now_unix_ms(), timeout_ms)
                .map_err(pre_bind_failure)?;
        }
        Ok(ready)
    }

    /// Ends the in-flight allocations of a pod, bound or not, and requeues the pods that waited for them.
    pub(super) async fn settle_claims(&self, claims: &[ClaimBinding], written: &Written) {
        if !claims.iter().any(|binding| binding.is_new) {
            return;
        }
        // With a stale cache the devices stay reserved anyway, until the claim's next version arrives.
        if let Err(error) = self.context.cache.wait_for_sync().await {
            tracing::debug!(%error, "failed to wait for allocations to reach the cache");
        }
        let now = self.context.now_unix_ms();
        let mut state = self.state.lock();
        let State { cluster, queue, .. } = &mut *state;
        for binding in claims.iter().filter(|binding| binding.is_new) {
            if cluster.devices.settle(binding, written.get(&binding.uid).copied()) {
                queue.changed(Event::Devices, now);
            }
            let claim = cluster.devices.claim(&binding.key);
            if let Some(claim) = claim.filter(|claim| resource_claims::allocation(claim).is_none()) {
                queue.changed(Event::ResourceClaim(claim), now);
            }
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Unreserve: takes a pod that was not bound out of its claims' `reservedFor`, so that PostFilter can deallocate
    /// them.
    pub(super) async fn unreserve_claims(&self, pod: &Pod, claims: &[ClaimBinding]) {
        for binding in claims {
            let patch = json!({
                "metadata": {"uid": binding.uid},
                "status": {"reservedFor": [{"$patch": "delete", "uid": pod.metadata.uid}]},
            });
            let key = split(&binding.key);
            // The claim for extended resources may never have been created.
            if self.context.cache.get::<ResourceClaim>(&key).is_none() {
                continue;
            }
            if let Err(error) = self.objects.strategic::<ResourceClaim>(&key, "status", &patch).await {
                tracing::debug!(claim = %key, %error, "failed to remove a reservation");
            }
        }
    }

    /// PostFilter: clears the allocation of an unused claim, or deletes the claim for the pod's extended resources.
    pub(super) async fn deallocate(&self, pod: &Pod, claim: &Deallocation) -> Result<(), ControlError> {
        let stored = self.context.cache.get::<ResourceClaim>(&split(&claim.key));
        if let Some(stored) = stored
            && resource_claims::is_extended(&stored)
            && resource_claims::is_owned_by(&stored, pod)
        {
            return self.delete_extended_claim(&stored, &claim.resource_version).await;
        }
        let patch = json!({
            "metadata": {"resourceVersion": claim.resource_version},
            "status": {"allocation": null, "reservedFor": null, "devices": null},
        });
        self.objects
            .merge::<ResourceClaim>(&split(&claim.key), "status", &patch)
            .await
            .map(drop)
    }
}
