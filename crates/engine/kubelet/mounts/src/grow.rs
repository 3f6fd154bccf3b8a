//! Filesystems on volumes that became larger: the driver grows them, and the claim is told.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::Api;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};

use crate::api::ask;
use crate::claims::look_up;
use crate::csi::Request;
use crate::inner::Inner;
use crate::plan::{Kind, Planned, plan};
use crate::pods::{self, Used};
use crate::{VolumeError, VolumeEvent};

const STORAGE: &str = "storage";
/// A claim waits for its node.
const PENDING: &str = "FileSystemResizePending";

/// Grows the filesystem of a volume that is ready, if that is due. What goes wrong is told, and tried again later: the
/// volume can be used as it is.
pub(crate) async fn grow(inner: &Inner, pod: &Arc<Pod>, planned: &Planned, request: &Request<'_>) {
    let Some(bytes) = request.volume.grow_to else { return };
    let (name, claim) = (&planned.spec_name, planned.claim.as_deref().unwrap_or_default());
    let grown = async {
        if !inner.csi.expand(request, bytes).await? {
            return Ok(false);
        }
        let claims: Api<PersistentVolumeClaim> = Api::namespaced(inner.client.clone(), pods::namespace(pod));
        let patch = grown_status(&ask(claims.get(claim)).await?, bytes);
        ask(claims.patch_status(claim, &PatchParams::default(), &Patch::Merge(patch))).await?;
        Ok::<_, VolumeError>(true)
    };
    let (is_warning, reason, message) = match grown.await {
        Ok(true) => {
            let message = format!(
                "MountVolume.NodeExpandVolume succeeded for volume {name:?} {}",
                inner.csi.node_name
            );
            (false, "FileSystemResizeSuccessful", message)
        }
        Ok(false) => return,
        Err(error) => {
            let message = format!("MountVolume.NodeExpandVolume failed for volume {name:?} : {error}");
            (true, "VolumeResizeFailed", message)
        }
    };
    inner.tell(VolumeEvent {
        pod: pod.clone(),
        is_warning,
        reason,
        message,
    });
}

/// Looks whether a volume that is in use became larger.
pub(crate) async fn look(inner: &Inner, pod: &Arc<Pod>, planned: &Planned, request: &Request<'_>) {
    let Some(volume) = pods::volumes(pod).iter().find(|volume| volume.name == planned.name) else {
        return;
    };
    let Some((_, Ok(claimed))) = look_up(&inner.client, pod, &[volume]).await.pop() else {
        return;
    };
    let used = Used::of(pod);
    let Ok(now) = plan(pod, volume, &used, Some(&claimed), &inner.origins.allocatable) else {
        return;
    };
    if let Kind::Csi(volume) = &now.kind {
        grow(inner, pod, &now, &Request { volume, ..*request }).await;
    }
}

/// What a claim's status is to be once its filesystem holds so many bytes.
fn grown_status(claim: &PersistentVolumeClaim, bytes: i64) -> Value {
    let status = claim.status.as_ref();
    let conditions = status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let left: Vec<_> = conditions
        .iter()
        .filter(|condition| condition.type_ != PENDING && condition.type_ != "Resizing")
        .collect();
    let mut new = json!({"capacity": {STORAGE: bytes.to_string()}, "conditions": left});
    if status.is_some_and(|status| status.allocated_resource_statuses.is_some()) {
        new["allocatedResourceStatuses"] = json!({STORAGE: null});
    }
    json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": new})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_claim_waits_no_more() {
        let status = json!({
            "conditions": [{"type": PENDING, "status": "True"}, {"type": "Other", "status": "True"}],
            "allocatedResourceStatuses": {STORAGE: "NodeResizePending"},
        });
        let claim = json!({"metadata": {"resourceVersion": "3"}, "status": status});
        let patch = grown_status(&serde_json::from_value(claim).unwrap(), 1024);
        let expected = json!({
            "capacity": {STORAGE: "1024"}, "conditions": [{"type": "Other", "status": "True"}],
            "allocatedResourceStatuses": {STORAGE: null},
        });
        assert_eq!(patch, json!({"metadata": {"resourceVersion": "3"}, "status": expected}));
    }
}
