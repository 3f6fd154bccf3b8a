//! The conditions under which a volume and a pod are taken away from a node.

use std::time::Duration;

use engenho_controller_runtime::controller_of;
use engenho_replication::Phase;
use engenho_volume_api::Volume;
use engenho_volumes::storage::is_terminating;
use engenho_volumes::users::volumes;
use k8s_openapi::api::core::v1::{Pod, Toleration};

use crate::liveness::Presence;

/// Downtime after which a machine counts as dead, if its data path is silent too. The Node is tainted meanwhile, so
/// that the scheduler avoids it. It must not be zero, which is the downtime of a member whose grace has not ended.
const MACHINE_DOWN: Duration = Duration::from_secs(1);
/// Downtime after which a member counts as dead although its data path answers: upstream's default toleration.
const MEMBER_DOWN: Duration = Duration::from_secs(300);
/// Time for which a confirmed disk fault must last. A file system that is frozen for a snapshot thaws sooner.
const DISK_FAULTY: Duration = Duration::from_secs(5);
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// Returns the time until a volume may be taken from a node that has not released it, or `None` if the node is up or
/// no other could serve the volume.
pub(crate) fn time_to_fence(volume: &Volume, node: &str, presence: impl Fn(&str) -> Presence) -> Option<Duration> {
    let (down, is_disk) = match presence(node) {
        Presence::Up => return None,
        Presence::Down(down) => (down, false),
        Presence::DiskFaulty(down) => (down, true),
        Presence::Gone => return Some(Duration::ZERO),
    };
    let record = volume
        .spec
        .record
        .as_ref()
        .filter(|record| record.phase == Phase::Active)?;
    let mut survivors = record
        .in_sync()
        .filter(|other| presence(other) == Presence::Up)
        .peekable();
    survivors.peek()?;
    if is_disk {
        return Some(DISK_FAULTY.saturating_sub(down));
    }
    let mut reports = survivors.filter_map(|other| volume.status.nodes.get(other)?.report.as_ref());
    let is_heard = record.is_primary(node) && reports.any(|report| report.hears_primary);
    Some(if is_heard { MEMBER_DOWN } else { MACHINE_DOWN }.saturating_sub(down))
}

/// Checks the pod itself, without its claims. Returns the reason for an Event if it must stay.
pub(super) fn check_pod(pod: &Pod) -> Result<(), String> {
    for volume in volumes(pod) {
        let is_local = volume.empty_dir.is_some()
            || volume.config_map.is_some()
            || volume.secret.is_some()
            || volume.projected.is_some()
            || volume.downward_api.is_some()
            || volume.image.is_some()
            || volume.host_path.is_some()
            || volume.ephemeral.is_some();
        let is_read_only = volume.csi.as_ref().is_some_and(|csi| csi.read_only == Some(true))
            || volume.nfs.as_ref().is_some_and(|nfs| nfs.read_only == Some(true));
        if !is_local && !is_read_only && volume.persistent_volume_claim.is_none() {
            return Err(format!("it could still write to its volume {}", volume.name));
        }
    }
    if is_terminating(&pod.metadata) {
        return Ok(());
    }
    if controller_of(&pod.metadata).is_none_or(|owner| matches!(owner.kind.as_str(), "DaemonSet" | "Node")) {
        return Err("no controller would replace it on another node".to_owned());
    }
    // Neither the scheduler nor a kubelet has seen it. Each replacement would land here again.
    let mut conditions = pod.status.iter().flat_map(|status| &status.conditions).flatten();
    if !conditions.any(|condition| condition.type_ == "PodScheduled") {
        return Err("it was created with this nodeName".to_owned());
    }
    if pod
        .spec
        .iter()
        .flat_map(|spec| &spec.tolerations)
        .flatten()
        .any(asks_to_stay)
    {
        return Err(format!("it tolerates {UNREACHABLE} for longer than the default"));
    }
    Ok(())
}

fn asks_to_stay(toleration: &Toleration) -> bool {
    matches!(toleration.key.as_deref(), None | Some("" | UNREACHABLE))
        && matches!(toleration.effect.as_deref(), None | Some("" | "NoExecute"))
        && toleration
            .toleration_seconds
            .is_none_or(|seconds| seconds > MEMBER_DOWN.as_secs() as i64)
}
