//! Node-side volume expansion: calls NodeExpandVolume and updates the PVC status.

use std::sync::Arc;

use engenho_apimachinery::quantity::canonical;
use engenho_client::Patch;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use serde_json::{Value, json};

use crate::api::with_timeout;
use crate::claims::look_up;
use crate::csi::Request;
use crate::inner::Inner;
use crate::plan::{Kind, VolumePlan, plan};
use crate::pods::{self, UsedVolumes};
use crate::{VolumeError, VolumeEvent};

const MIB: i64 = 1 << 20;
const STORAGE: &str = "storage";
/// PVC condition that is set while the filesystem resize waits for the node.
const PENDING: &str = "FileSystemResizePending";

/// Expands the filesystem of a mounted volume if its PV has grown. A failure is recorded as an Event and retried later;
/// the volume stays usable.
pub(crate) async fn expand_if_needed(inner: &Inner, pod: &Arc<Pod>, planned: &VolumePlan, request: &Request<'_>) {
    let Some(bytes) = request.volume.grow_to else { return };
    let (name, claim) = (&planned.spec_name, planned.claim.as_deref().unwrap_or_default());
    let grown = async {
        if !inner.csi.expand(request, bytes).await? {
            return Ok(false);
        }
        let claims = inner.client.namespaced::<PersistentVolumeClaim>(pods::namespace(pod));
        let patch = grown_status(&with_timeout(claims.get(claim)).await?, bytes);
        with_timeout(claims.patch_status(claim, Patch::Merge(&patch))).await?;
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
    inner.record_event(VolumeEvent {
        pod: pod.clone(),
        is_warning,
        reason,
        message,
    });
}

/// Fetches a mounted volume's PVC and PV again, and expands the volume if the PV has grown.
pub(crate) async fn recheck(inner: &Inner, pod: &Arc<Pod>, planned: &VolumePlan, request: &Request<'_>) {
    let Some(volume) = pods::volumes(pod).iter().find(|volume| volume.name == planned.name) else {
        return;
    };
    let Some((_, Ok(claimed))) = look_up(&inner.client, pod, &[volume]).await.pop() else {
        return;
    };
    let used = UsedVolumes::of(pod);
    let Ok(now) = plan(pod, volume, &used, Some(&claimed), &inner.origins.allocatable) else {
        return;
    };
    if let Kind::Csi(volume) = &now.kind {
        expand_if_needed(inner, pod, &now, &Request { volume, ..*request }).await;
    }
}

/// Returns the PVC status patch for a filesystem that now has `bytes` of capacity.
fn grown_status(claim: &PersistentVolumeClaim, bytes: i64) -> Value {
    let status = claim.status.as_ref();
    let conditions = status
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();
    let left: Vec<_> = conditions
        .iter()
        .filter(|condition| condition.type_ != PENDING && condition.type_ != "Resizing")
        .collect();
    let size = match bytes % MIB {
        0 => format!("{}Mi", bytes / MIB),
        _ => bytes.to_string(),
    };
    let mut new = json!({"capacity": {STORAGE: canonical(&size).unwrap_or(size)}, "conditions": left});
    if status.is_some_and(|status| status.allocated_resource_statuses.is_some()) {
        new["allocatedResourceStatuses"] = json!({STORAGE: null});
    }
    json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": new})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_patch_sets_capacity_and_clears_resize_conditions() {
        let status = json!({
            "conditions": [{"type": PENDING, "status": "True"}, {"type": "Other", "status": "True"}],
            "allocatedResourceStatuses": {STORAGE: "NodeResizePending"},
        });
        let claim = json!({"metadata": {"resourceVersion": "3"}, "status": status});
        let patch = grown_status(&serde_json::from_value(claim).unwrap(), 3 << 30);
        let expected = json!({
            "capacity": {STORAGE: "3Gi"}, "conditions": [{"type": "Other", "status": "True"}],
            "allocatedResourceStatuses": {STORAGE: null},
        });
        assert_eq!(patch, json!({"metadata": {"resourceVersion": "3"}, "status": expected}));
    }
}
