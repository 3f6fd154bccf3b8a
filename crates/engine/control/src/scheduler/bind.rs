//! The binding cycle: binds a Pod's volumes, reserves its ResourceClaims, then binds the Pod to its node.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Key};
use engenho_scheduler::{Event, Placement, PvcInfo, SELECTED_NODE, Volumes};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::json;

use super::Scheduler;
use super::claims::Written;

/// Timeout for volume binding (upstream's `bindTimeoutSeconds`).
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

impl Scheduler {
    /// Binds an assumed Pod. On failure, forgets the assumption and requeues the Pod.
    pub(super) async fn bind(&self, pod: &Arc<Pod>, placement: &Placement) {
        let key = Key::of(&**pod);
        let mut written = Written::new();
        let result = self.try_bind(pod, &key, placement, &mut written).await;
        self.settle_claims(&placement.claims, &written).await;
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
                let mut state = self.state.lock();
                state.cluster.forget(pod, &placement.volumes);
                state.queue.failed(&key.to_string(), now);
                state.queue.changed(Event::PodLeft(pod), now);
                drop(state);
                // No Event for a Pod that was deleted or bound by another client.
                if !error.is_not_found() && !error.is_conflict() {
                    self.recorder.warning(&**pod, "FailedScheduling", error.to_string());
                }
                self.wake.notify_one();
            }
        }
        self.record_health(&key, &result);
    }

    async fn try_bind(
        &self,
        pod: &Pod,
        key: &Key,
        placement: &Placement,
        written: &mut Written,
    ) -> Result<(), ControlError> {
        let volumes = &placement.volumes;
        if !volumes.bind.is_empty() || !volumes.provision.is_empty() {
            self.bind_volumes(key, placement).await?;
        }
        self.reserve_claims(pod, &placement.claims, written).await?;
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
    async fn bind_volumes(&self, pod: &Key, placement: &Placement) -> Result<(), ControlError> {
        let Volumes { bind, provision } = &placement.volumes;
        for (volume, claim) in bind {
            self.set_claim_ref(volume, &Key::new(&pod.namespace, claim)).await?;
        }
        for claim in provision {
            let patch = json!({"metadata": {"annotations": {SELECTED_NODE: placement.node}}});
            let claim = Key::new(&pod.namespace, claim);
            self.objects.merge::<PersistentVolumeClaim>(&claim, "", &patch).await?;
        }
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
            all &= row.bound;
        }
        Ok(all)
    }
}

fn bind_error(of: &Key, what: String) -> ControlError {
    ControlError::Other {
        what: format!("{of}: {what}"),
    }
}
