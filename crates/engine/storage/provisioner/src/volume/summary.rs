//! The status of a Volume that `kubectl get` shows, and the Events for its changes.

use engenho_controller_runtime::EventKind::{self, Normal, Warning};
use engenho_replication::{Obstacle, Phase, Record, ReplicaState};
use engenho_volume_api::{DeletedClaim, Volume, VolumeStatus, quantity};
use engenho_volumes::storage::is_terminating;

use crate::liveness::Presence;

pub(super) const DEGRADED: &str = "VolumeDegraded";

/// An Event's type, reason and message.
pub(super) type Notice = (EventKind, &'static str, String);

/// Returns the status with a new summary, and without the reports of the nodes that the volume has left.
pub(super) fn status(
    volume: &Volume,
    record: &Record,
    obstacle: Option<&Obstacle>,
    presence: impl Fn(&str) -> Presence,
    is_full: impl Fn(&str) -> bool,
) -> VolumeStatus {
    let is_good = |node: &&str| presence(node) == Presence::Up && !cannot_open(volume, node);
    let good = record.in_sync().filter(is_good).count();
    let desired = usize::from(volume.spec.replicas);
    let state = match record.phase {
        Phase::Creating => "Creating",
        Phase::Deleting if record.replicas.is_empty() && !volume.spec.snapshots.is_empty() => "SnapshotsOnly",
        Phase::Deleting => "Deleting",
        Phase::Recovering => "Unavailable",
        Phase::Active if volume.is_kept() && !is_terminating(&volume.metadata) => DeletedClaim::KEPT,
        Phase::Active
            if good == 0
                || matches!(
                    obstacle,
                    Some(Obstacle::Unavailable(_) | Obstacle::RolledBack(_) | Obstacle::Unverified { .. })
                ) =>
        {
            "Unavailable"
        }
        Phase::Active if good < desired || record.nodes_in(ReplicaState::Diverged).next().is_some() => "Degraded",
        Phase::Active => "Healthy",
    };
    let mut nodes = volume.status.nodes.clone();
    nodes.retain(|node, _| volume.concerns(node));
    let is_faulty = |node: &&str| matches!(presence(node), Presence::DiskFaulty(_));
    let mut causes = Vec::from_iter(match (obstacle, record.in_sync().find(is_faulty)) {
        // The planner takes that node for a stopped one.
        (Some(Obstacle::Unavailable(_)), Some(node)) => Some(format!(
            "no in-sync replica is available: repair the disk of {node}, or reboot that machine; only if its data is \
             lost, choose an older copy with `engenho volume recover`, or restore a backup"
        )),
        // The node's own problem comes first, because solving it loses nothing.
        (Some(Obstacle::Unavailable(_)), None) if record.in_sync().any(|node| cannot_open(volume, node)) => Some(
            "no in-sync replica is available: solve its node's problem; only if its data is lost, choose an older \
             copy with `engenho volume recover`, or restore a backup"
                .to_owned(),
        ),
        _ => obstacle.map(Obstacle::to_string),
    });
    // The record also keeps a removed node for its copies of snapshots, in case it joins again.
    let is_expected = |node: &&String| presence(node) != Presence::Gone || record.replicas.contains_key(*node);
    for node in record.nodes.keys().filter(is_expected) {
        if matches!(presence(node), Presence::DiskFaulty(_)) {
            causes.push(format!("node {node} has a faulty disk"));
        } else if presence(node) != Presence::Up {
            causes.push(format!("node {node} is down"));
        } else if let Some(problem) = nodes
            .get(node)
            .and_then(|status| status.report.as_ref()?.problem.as_ref())
        {
            causes.push(format!("node {node}: {problem:.300}"));
        } else if record.phase == Phase::Active && record.replicas.contains_key(node) && is_full(node) {
            causes.push(format!("the disk of node {node} is full"));
        } else if state == "Degraded"
            && record.state_of(node) != Some(ReplicaState::Diverged)
            && volume.replica_nodes().contains(&&**node)
            && !volume.in_sync_nodes().contains(&&**node)
        {
            causes.push(format!("the replica on node {node} is not in sync yet"));
        }
    }
    if is_terminating(&volume.metadata) && !volume.is_deleted() {
        causes.push(
            "the deletion waits until no PersistentVolume, pod or unfinished snapshot needs the volume".to_owned(),
        );
    }
    VolumeStatus {
        state: state.to_owned(),
        message: causes.join("; "),
        in_sync: format!("{good}/{desired}"),
        size: quantity(volume.spec.size_bytes).0,
        nodes,
    }
}

/// Returns whether a node reports a problem instead of its replica, as it does while its disk is not mounted.
fn cannot_open(volume: &Volume, node: &str) -> bool {
    let report = volume.status.nodes.get(node).and_then(|status| status.report.as_ref());
    report.is_some_and(|report| report.problem.is_some() && report.replica.is_none())
}

/// Returns the Event for a change of the summary.
pub(super) fn of_status(before: &VolumeStatus, now: &VolumeStatus) -> Option<Notice> {
    if (&before.state, &before.message) == (&now.state, &now.message) {
        return None;
    }
    let count = format!("{} replicas are in sync", now.in_sync);
    let message = if now.message.is_empty() {
        count
    } else {
        format!("{count}: {}", now.message)
    };
    match (before.state.as_str(), now.state.as_str()) {
        (_, "Creating") if !now.message.is_empty() => Some((Warning, "ProvisioningFailed", now.message.clone())),
        (_, "Degraded") => Some((Warning, DEGRADED, message)),
        (_, "Unavailable") => Some((Warning, "VolumeUnavailable", message)),
        ("Degraded" | "Unavailable", "Healthy") => Some((Normal, "VolumeHealthy", message)),
        // The last copy stays in sync on a full disk, while its writes fail.
        (_, "Healthy") if !now.message.is_empty() => Some((Warning, "VolumeProblem", now.message.clone())),
        _ => None,
    }
}

/// Returns the Events for the damage that a new record is the first to show.
pub(super) fn of_scrub(before: &Record, now: &Record) -> Vec<Notice> {
    let Some(verdict) = now.scrubbed.as_ref().filter(|_| before.scrubbed != now.scrubbed) else {
        return Vec::new();
    };
    let repaired = verdict.repaired.iter().map(|(node, regions)| {
        (
            Warning,
            "VolumeRepaired",
            format!("The copy on node {node} was wrong in {regions} regions, and was repaired; check that node's disk"),
        )
    });
    let lost = format!(
        "{} regions have no good copy; restore the volume from a backup",
        verdict.unrepaired
    );
    repaired
        .chain((verdict.unrepaired > 0).then_some((Warning, "VolumeCorrupt", lost)))
        .collect()
}

/// Returns the Events for the damage in snapshots that a new record is the first to show.
pub(super) fn of_snapshot_scrub(before: &Record, now: &Record) -> Vec<Notice> {
    let mut notices = Vec::new();
    for (node, verdict) in now.snapshot_scrub.iter().flat_map(|scrub| &scrub.verdicts) {
        let earlier = before
            .snapshot_scrub
            .as_ref()
            .and_then(|scrub| scrub.verdicts.get(node));
        if earlier.is_some_and(|earlier| earlier.scrub == verdict.scrub) {
            continue;
        }
        if verdict.repaired > 0 {
            let message = format!(
                "The snapshots on node {node} were wrong in {} regions, and were repaired; check that node's disk",
                verdict.repaired
            );
            notices.push((Warning, "VolumeRepaired", message));
        }
        for id in &verdict.damaged {
            let message = format!(
                "The snapshot {id} has a bad block on node {node}, and no node that is up has a good copy; scrub the \
                 volume again when all are up, or delete the snapshot"
            );
            notices.push((Warning, "VolumeSnapshotCorrupt", message));
        }
    }
    notices
}

/// Returns the Event for an operator's choice of a copy that could not be applied.
pub(super) fn of_discarded_decision(node: &str) -> Notice {
    let message = format!(
        "The copy on node {node} was not chosen, because it is not available or the volume has changed; \
         see `engenho volume status`"
    );
    (Warning, "VolumeRecoveryFailed", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_that_cannot_be_opened_is_not_good() {
        let mut record = Record {
            phase: Phase::Active,
            ..Record::default()
        };
        for node in ["a", "b"] {
            record.nodes.entry(node.into()).or_default();
            record.replicas.entry(node.into()).or_default().state = ReplicaState::InSync;
        }
        let mut volume = Volume::default();
        volume.spec.replicas = 2;
        volume.spec.record = Some(record.clone());
        for (node, expected) in [("a", ["Degraded", "1/2"]), ("b", ["Unavailable", "0/2"])] {
            let report = &mut volume.status.nodes.entry(node.into()).or_default().report;
            report.get_or_insert_default().problem = Some("no disk".into());
            let status = status(&volume, &record, None, |_| Presence::Up, |_| false);
            assert_eq!([status.state, status.in_sync], expected);
            assert!(status.message.contains(&format!("node {node}: no disk")));
        }
    }

    #[test]
    fn removed_node_is_named_only_while_it_has_a_replica() {
        let mut record = Record::default();
        record.nodes.entry("a".into()).or_default();
        let message =
            |record: &Record, presence| status(&Volume::default(), record, None, |_| presence, |_| false).message;
        assert_eq!(
            message(&record, Presence::Down(std::time::Duration::ZERO)),
            "node a is down"
        );
        assert_eq!(message(&record, Presence::Gone), "");
        record.replicas.entry("a".into()).or_default();
        assert_eq!(message(&record, Presence::Gone), "node a is down");
    }

    #[test]
    fn message_names_a_full_disk() {
        let mut record = Record {
            phase: Phase::Active,
            ..Record::default()
        };
        for (node, state) in [("a", ReplicaState::InSync), ("b", ReplicaState::Away)] {
            record.nodes.entry(node.into()).or_default();
            record.replicas.entry(node.into()).or_default().state = state;
        }
        let status = status(&Volume::default(), &record, None, |_| Presence::Up, |node| node == "b");
        assert_eq!(status.message, "the disk of node b is full");
    }
}
