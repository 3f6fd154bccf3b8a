//! The binding cycle: binds a Pod's volumes, reserves its ResourceClaims, then binds the Pod to its node.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Key};
use engenho_features::{Feature, KubernetesVersion};
use engenho_scheduler::{Event, ExtendedClaim, Placement, PvInfo, PvcInfo, SELECTED_NODE, Volumes, resource_claims};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::Scheduler;
use super::claims::Written;
use super::slots::Slot;

/// Timeout for volume binding (upstream's `bindTimeoutSeconds`).
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

/// The input of a binding cycle.
pub(super) struct BindingCycle {
    pub placement: Placement,
    pub slot: Slot,
    pub extended: Option<Box<ExtendedClaim>>,
    /// Cancelled if the pod is preempted during PreBind. `None` if PreBind has no work.
    pub preempted: Option<CancellationToken>,
    /// Timeout for the binding conditions of devices.
    pub binding_timeout_ms: u64,
}

impl Scheduler {
    /// Returns the token for [`BindingCycle::preempted`].
    pub(super) fn enter_pre_bind(&self, pod: &Pod, placement: &Placement) -> Option<CancellationToken> {
        if placement.volumes == Volumes::default()
            && placement.claims.is_empty()
            && resource_claims::extended_name(pod).is_none()
        {
            return None;
        }
        let token = CancellationToken::new();
        if self.features.version() >= KubernetesVersion::V1_36 {
            self.pre_binds
                .lock()
                .insert(pod.metadata.uid.clone().unwrap_or_default(), token.clone());
        }
        Some(token)
    }

    /// Cancels the binding cycle of a pod in PreBind. Returns false if the pod is not in PreBind.
    pub(super) fn cancel_pre_bind(&self, uid: &str) -> bool {
        let pre_binds = self.pre_binds.lock();
        let Some(token) = pre_binds.get(uid) else {
            return false;
        };
        token.cancel();
        true
    }

    /// Binds an assumed Pod. On failure, forgets the assumption and requeues the Pod.
    pub(super) async fn bind(&self, pod: &Arc<Pod>, mut cycle: BindingCycle) {
        let key = Key::of(&**pod);
        let mut result = Ok(());
        if let Some(preempted) = cycle.preempted.clone() {
            // Boxed, so that the task of an ordinary pod stays small.
            result = Box::pin(self.pre_bind(pod, &key, &mut cycle, &preempted)).await;
        }
        let placement = &cycle.placement;
        if result.is_ok() {
            result = self.post_binding(pod, &key, placement).await;
        }
        if result.is_err() && cycle.preempted.is_some() {
            self.set_expected_node(pod, &key, None).await;
        }
        // If the Pod was deleted or bound by another client, the ResourceClaim controller cleans up its reservations.
        if result
            .as_ref()
            .is_err_and(|error| !error.is_not_found() && !error.is_conflict())
        {
            self.unreserve_claims(pod, &placement.claims).await;
        }
        match &result {
            Ok(()) => {
                let message = format!("Successfully assigned {key} to {}", placement.node);
                self.recorder.normal(&**pod, "Scheduled", message);
            }
            Err(error) => {
                tracing::debug!(pod = %key, node = placement.node, %error, "failed to bind pod");
                let now = self.context.now_unix_ms();
                {
                    let mut state = self.state.lock();
                    state.cluster.forget(pod, &placement.volumes);
                    state.queue.failed(&key.to_string(), now);
                    state.queue.changed(Event::PodLeft(pod), now);
                }
                self.wake.notify_one();
                // Nothing to report on a Pod that was deleted or bound by another client.
                if !error.is_not_found()
                    && !error.is_conflict()
                    && let Err(error) = Box::pin(self.handle_bind_failure(pod, &key, &error.to_string())).await
                {
                    tracing::debug!(pod = %key, %error, "failed to update pod status");
                }
            }
        }
        self.record_health(&key, &result);
    }

    /// Sets or clears `nominatedNodeName`, which tells autoscalers where a pod in PreBind will run.
    async fn set_expected_node(&self, pod: &Pod, key: &Key, node: Option<&str>) {
        if !self.features.enabled(Feature::NominatedNodeNameForExpectation) {
            return;
        }
        let patch = json!({"metadata": {"uid": pod.metadata.uid}, "status": {"nominatedNodeName": node}});
        if let Err(error) = self.objects.merge::<Pod>(key, "status", &patch).await {
            tracing::debug!(pod = %key, %error, "failed to update nominated node");
        }
    }

    /// PreBind: returns once the pod's volumes and devices are ready.
    async fn pre_bind(
        &self,
        pod: &Pod,
        key: &Key,
        cycle: &mut BindingCycle,
        preempted: &CancellationToken,
    ) -> Result<(), ControlError> {
        self.set_expected_node(pod, key, Some(cycle.placement.node.as_str()))
            .await;
        let mut written = Written::new();
        let mut result = Ok(());
        if cycle.placement.volumes != Volumes::default() {
            let bound = Box::pin(self.bind_volumes(key, &cycle.placement, &mut cycle.slot));
            result = preempted.run_until_cancelled(bound).await.unwrap_or(Ok(()));
            cycle.slot.reacquire().await;
        }
        // Writes to claims are never interrupted, because `written` must record each one.
        if result.is_ok() && !preempted.is_cancelled() {
            result = Box::pin(self.write_claims(pod, cycle, &mut written)).await;
        }
        self.settle_claims(&cycle.placement.claims, &written).await;
        if result.is_ok() {
            let ready = self.await_binding_conditions(pod, &cycle.placement, cycle.binding_timeout_ms, &mut cycle.slot);
            result = preempted.run_until_cancelled(ready).await.unwrap_or(Ok(()));
            cycle.slot.reacquire().await;
        }
        self.pre_binds
            .lock()
            .remove(pod.metadata.uid.as_deref().unwrap_or_default());
        if preempted.is_cancelled() {
            result = Err(bind_error(key, "preempted by DefaultPreemption".to_owned()));
        }
        if result.is_err()
            && let Some(extended) = &cycle.extended
        {
            self.discard_extended_claim(&cycle.placement.claims[extended.binding])
                .await;
        }
        result
    }

    async fn write_claims(
        &self,
        pod: &Pod,
        cycle: &mut BindingCycle,
        written: &mut Written,
    ) -> Result<(), ControlError> {
        let (extended, bindings) = (cycle.extended.as_deref(), &mut cycle.placement.claims);
        if let Some(extended) = extended {
            self.create_extended_claim(&extended.claim, &mut bindings[extended.binding])
                .await?;
        }
        self.reserve_claims(pod, bindings, written).await?;
        self.record_extended_claim(pod, extended, bindings).await
    }

    async fn post_binding(&self, pod: &Pod, key: &Key, placement: &Placement) -> Result<(), ControlError> {
        let binding = json!({
            "kind": "Binding",
            "apiVersion": "v1",
            "metadata": {"name": &*key.name, "namespace": &*key.namespace, "uid": pod.metadata.uid},
            "target": {"kind": "Node", "name": placement.node},
        });
        self.objects.post_to::<Pod>(key, "binding", &binding).await.map(drop)
    }

    /// VolumeBinding's PreBind: pre-binds PVs, sets the selected node on PVCs to provision, and waits until all PVCs
    /// are bound.
    async fn bind_volumes(&self, pod: &Key, placement: &Placement, slot: &mut Slot) -> Result<(), ControlError> {
        let Volumes { bind, provision } = &placement.volumes;
        for (volume, claim) in bind {
            self.set_claim_ref(volume, &Key::new(&pod.namespace, claim)).await?;
        }
        for claim in provision {
            let patch = json!({"metadata": {"annotations": {SELECTED_NODE: placement.node}}});
            let claim = Key::new(&pod.namespace, claim);
            self.objects.merge::<PersistentVolumeClaim>(&claim, "", &patch).await?;
        }
        slot.release();
        let mut changes = self.claims.subscribe();
        let bound = async {
            // Sync first. Otherwise a stale PVC would look as if the provisioner had removed its selected node.
            self.context.cache.wait_for_sync().await?;
            loop {
                changes.borrow_and_update();
                if self.are_bound(pod, placement)? {
                    return Ok(());
                }
                if changes.changed().await.is_err() {
                    return Err(bind_error(pod, "the scheduler is shutting down".to_owned()));
                }
            }
        };
        match tokio::time::timeout(BIND_TIMEOUT, bound).await {
            Ok(result) => result,
            Err(_) => {
                let waited_s = BIND_TIMEOUT.as_secs();
                Err(bind_error(
                    pod,
                    format!("timed out after {waited_s} s waiting for volumes to be bound"),
                ))
            }
        }
    }

    /// Sets a PersistentVolume's `claimRef`.
    async fn set_claim_ref(&self, volume: &str, claim: &Key) -> Result<(), ControlError> {
        let cache = &self.context.cache;
        let found = (
            cache.get::<PersistentVolume>(&Key::new("", volume)),
            cache.get::<PersistentVolumeClaim>(claim),
        );
        let (Some(volume), Some(claim)) = found else {
            return Err(bind_error(
                claim,
                format!("the PersistentVolumeClaim or PersistentVolume {volume} was deleted"),
            ));
        };
        let mut volume = PersistentVolume::clone(&volume);
        let spec = volume.spec.get_or_insert_default();
        let uid = claim.metadata.uid.clone();
        if spec.claim_ref.as_ref().is_some_and(|claim_ref| claim_ref.uid == uid) {
            return Ok(());
        }
        spec.claim_ref = Some(ObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("PersistentVolumeClaim".to_owned()),
            name: claim.metadata.name.clone(),
            namespace: claim.metadata.namespace.clone(),
            uid,
            resource_version: claim.metadata.resource_version.clone(),
            field_path: None,
        });
        let annotations = volume.metadata.annotations.get_or_insert_default();
        annotations.insert("pv.kubernetes.io/bound-by-controller".to_owned(), "yes".to_owned());
        self.objects.replace(&volume).await.map(drop)
    }

    fn are_bound(&self, pod: &Key, placement: &Placement) -> Result<bool, ControlError> {
        let Volumes { bind, provision } = &placement.volumes;
        let mut all = true;
        for name in bind.iter().map(|(_, claim)| claim).chain(provision) {
            let key = Key::new(&pod.namespace, name);
            let claim = self.context.cache.get::<PersistentVolumeClaim>(&key);
            let claim = claim.ok_or_else(|| bind_error(pod, format!("PersistentVolumeClaim {name} was deleted")))?;
            let row = PvcInfo::new(&claim);
            if !row.bound && provision.contains(name) && row.selected_node != placement.node {
                // A provisioner removes the selected-node annotation if it cannot provision on that node.
                return Err(bind_error(
                    pod,
                    format!("provisioning failed for PersistentVolumeClaim {name} on the selected node"),
                ));
            }
            if row.bound && self.is_unreachable(&row.volume, &placement.node) {
                return Err(bind_error(
                    pod,
                    format!("PersistentVolumeClaim {name} was bound to a volume on another node"),
                ));
            }
            all &= row.bound;
        }
        Ok(all)
    }

    /// Returns whether a volume's node affinity excludes a node. A restore binds a claim wherever its data is.
    fn is_unreachable(&self, volume: &str, node: &str) -> bool {
        let cache = &self.context.cache;
        let volume = cache.get::<PersistentVolume>(&Key::new("", volume));
        let found = volume.zip(cache.get::<Node>(&Key::new("", node)));
        found.is_some_and(|(volume, object)| {
            let labels = object.metadata.labels.clone().unwrap_or_default();
            !PvInfo::new(&volume).reached_from(node, &labels)
        })
    }
}

fn bind_error(of: &Key, what: String) -> ControlError {
    ControlError::Other {
        what: format!("{of}: {what}"),
    }
}
