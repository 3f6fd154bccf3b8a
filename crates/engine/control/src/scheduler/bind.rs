//! Binds a Pod to its node, after its volumes and ResourceClaims.

use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Key};
use engenho_scheduler::{ClaimRow, Event, Placement, SELECTED_NODE, Volumes};
use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod};
use serde_json::json;

use super::Scheduler;
use super::claims::Written;

/// How long volumes may take until they are bound (upstream's `bindTimeoutSeconds`).
const VOLUMES_WAIT: Duration = Duration::from_secs(600);

impl Scheduler {
    /// Binds a Pod as decided, or takes the decision back.
    pub(super) async fn bind(&self, pod: &Arc<Pod>, placement: &Placement) {
        let key = Key::of(&**pod);
        let mut written = Written::new();
        let result = self.try_bind(pod, &key, placement, &mut written).await;
        self.settle_claims(&placement.claims, &written).await;
        // The ResourceClaim controller looks after the reservations of a Pod that is gone or was bound by somebody else.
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
                tracing::debug!(pod = %key, node = placement.node, %error, "not bound");
                let now = self.frame.now_unix_ms();
                let mut state = self.state.lock();
                state.cluster.forget(pod, &placement.volumes);
                state.queue.failed(&key.to_string(), now);
                state.queue.changed(Event::PodLeft(pod), now);
                drop(state);
                // A Pod that is gone, or that somebody else bound, needs no word.
                if !error.is_not_found() && !error.is_conflict() {
                    self.recorder.warning(&**pod, "FailedScheduling", error.to_string());
                }
                self.wake.notify_one();
            }
        }
        self.note(&key, &result);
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
            self.settle(key, placement).await?;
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

    /// Says which volumes and nodes the claims get, and waits until they have them.
    async fn settle(&self, pod: &Key, placement: &Placement) -> Result<(), ControlError> {
        let Volumes { bind, provision } = &placement.volumes;
        for (volume, claim) in bind {
            self.give(volume, &Key::new(&pod.namespace, claim)).await?;
        }
        for claim in provision {
            let patch = json!({"metadata": {"annotations": {SELECTED_NODE: placement.node}}});
            let claim = Key::new(&pod.namespace, claim);
            self.objects.merge::<PersistentVolumeClaim>(&claim, "", &patch).await?;
        }
        let mut changes = self.claims.subscribe();
        let bound = async {
            // What was just written has to be seen first: a claim that lost its node has lost it since.
            self.frame.cache.current().await?;
            loop {
                changes.borrow_and_update();
                if self.are_bound(pod, placement)? {
                    return Ok(());
                }
                if changes.changed().await.is_err() {
                    return Err(unfit(pod, "the scheduler ends".to_owned()));
                }
            }
        };
        match tokio::time::timeout(VOLUMES_WAIT, bound).await {
            Ok(result) => result,
            Err(_) => {
                let waited_s = VOLUMES_WAIT.as_secs();
                Err(unfit(pod, format!("its volumes were not bound within {waited_s} s")))
            }
        }
    }

    /// Writes on a volume whose claim it is for.
    async fn give(&self, volume: &str, claim: &Key) -> Result<(), ControlError> {
        let cache = &self.frame.cache;
        let found = (
            cache.get::<PersistentVolume>(&Key::new("", volume)),
            cache.get::<PersistentVolumeClaim>(claim),
        );
        let (Some(volume), Some(claim)) = found else {
            return Err(unfit(claim, format!("the claim or the volume {volume} is gone")));
        };
        let mut volume = PersistentVolume::clone(&volume);
        let spec = volume.spec.get_or_insert_default();
        let uid = claim.metadata.uid.clone();
        if spec.claim_ref.as_ref().is_some_and(|told| told.uid == uid) {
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
            let claim = self.frame.cache.get::<PersistentVolumeClaim>(&key);
            let claim = claim.ok_or_else(|| unfit(pod, format!("its claim {name} is gone")))?;
            let row = ClaimRow::new(&claim);
            if !row.bound && provision.contains(name) && row.selected_node != placement.node {
                // Whoever makes volumes takes the node away when it can make none there.
                return Err(unfit(
                    pod,
                    format!("no volume can be made for its claim {name} on this node"),
                ));
            }
            all &= row.bound;
        }
        Ok(all)
    }
}

fn unfit(of: &Key, what: String) -> ControlError {
    ControlError::Unfit {
        what: format!("{of}: {what}"),
    }
}
