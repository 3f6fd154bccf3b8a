//! Queries about the copies of a volume and of its snapshots.

use std::collections::BTreeSet;

use engenho_replication::{Phase, Record, ReplicaState, SnapshotState as Stage};

use crate::{ALLOW_RESTART, SnapshotState, Volume};

impl Volume {
    fn record(&self) -> Option<&Record> {
        self.spec.record.as_ref()
    }

    /// Returns whether a node must run its data path for the volume, and report on it.
    pub fn concerns(&self, node: &str) -> bool {
        self.spec.attached_node.as_deref() == Some(node)
            || self.record().is_some_and(|record| record.mentions(node))
            || self.spec.first_node == node && !self.is_populated() && !self.is_deleted()
    }

    /// Returns the nodes that have every flushed write.
    pub fn in_sync_nodes(&self) -> Vec<&str> {
        self.record().into_iter().flat_map(Record::in_sync).collect()
    }

    /// Returns the nodes with a replica that is not being removed.
    pub fn replica_nodes(&self) -> Vec<&str> {
        let replicas = self.record().into_iter().flat_map(|record| &record.replicas);
        let staying = replicas.filter(|(_, replica)| replica.state != ReplicaState::Removing);
        staying.map(|(node, _)| node.as_str()).collect()
    }

    /// Returns the nodes that report a replica, or should have one and have not denied it.
    pub fn possible_holders(&self) -> Vec<&str> {
        let report = |node: &str| self.status.nodes.get(node)?.report.as_ref();
        let mut nodes = self.replica_nodes();
        nodes.retain(|node| report(node).is_none_or(|report| report.replica.is_none() && report.problem.is_some()));
        let reporting = self.status.nodes.keys().map(String::as_str);
        nodes.extend(reporting.filter(|node| report(node).is_some_and(|report| report.replica.is_some())));
        nodes
    }

    /// Returns the size that the replicas have reached.
    pub fn usable_bytes(&self) -> u64 {
        self.record().map_or(0, |record| record.ready_bytes)
    }

    /// Returns whether the first copy was completed.
    pub fn is_populated(&self) -> bool {
        self.usable_bytes() > 0
    }

    /// Returns whether the deletion of the replicas has begun. Snapshots may remain.
    pub fn is_deleted(&self) -> bool {
        self.record().is_some_and(|record| record.phase == Phase::Deleting)
    }

    /// Returns the progress of a snapshot.
    pub fn snapshot_state(&self, id: &str) -> SnapshotState {
        let stored = self.record().and_then(|record| record.snapshots.get(id));
        let failed = |reason: &str| SnapshotState::Failed(reason.to_owned());
        match (self.spec.snapshots.contains_key(id), stored) {
            (false, None) => SnapshotState::Absent,
            (false, Some(_)) => SnapshotState::Deleting,
            (true, None) if self.is_deleted() => failed("its volume was deleted first"),
            (true, None) => SnapshotState::Pending,
            (true, Some(stored)) => match stored.state {
                Stage::Pending => SnapshotState::Pending,
                Stage::Deleting => SnapshotState::Deleting,
                Stage::Ready if stored.holders.is_empty() => failed("all its copies are lost"),
                Stage::Ready => SnapshotState::Ready {
                    size_bytes: stored.size_bytes,
                    nodes: stored.holders.iter().cloned().collect(),
                },
            },
        }
    }

    /// Returns the IDs of the snapshots that nodes have and the cluster has forgotten, as after its restore. A request
    /// for one takes it over.
    pub fn forgotten_snapshots(&self) -> BTreeSet<&str> {
        let record = self.record().filter(|record| record.phase == Phase::Active);
        let Some(record) = record.filter(|_| self.allows_layers()) else {
            return BTreeSet::new();
        };
        let nodes = self.status.nodes.iter().filter(|(node, _)| record.mentions(node));
        let reports = nodes.filter_map(|(_, status)| status.report.as_ref());
        let usable = reports.filter(|report| report.incarnation == record.incarnation && report.problem.is_none());
        let held = usable.flat_map(|report| &report.snapshots).filter(|held| held.finished);
        held.map(|held| held.id.as_str())
            .filter(|id| self.snapshot_state(id) == SnapshotState::Absent)
            .collect()
    }

    /// Returns whether the volume would have no good copy on a node that is up, if it lost the one on `node`. The
    /// kept data of a deleted claim does not count.
    pub fn holds_last_good_copy(&self, node: &str, is_up: impl Fn(&str) -> bool) -> bool {
        let Some(record) = self.record().filter(|_| !self.is_deleted() && !self.is_kept()) else {
            return false;
        };
        // The primary may know of a fault that the record does not show yet.
        let primary = record
            .primary
            .as_ref()
            .and_then(|name| self.status.nodes.get(name)?.report.as_ref()?.primary.as_ref());
        // A primary that is down reports no new faults, so the other node's own report counts too.
        let has_image = |other: &str| {
            let report = self.status.nodes.get(other).and_then(|status| status.report.as_ref());
            let replica = report.and_then(|report| report.replica.as_ref());
            replica.is_some_and(|replica| replica.complete && replica.instance == record.replicas[other].instance)
        };
        let is_good = |other: &str| {
            is_up(other) && has_image(other) && primary.is_none_or(|primary| !primary.faults.contains_key(other))
        };
        record.is_last_copy(node)
            || record.state_of(node) == Some(ReplicaState::InSync)
                && !record.in_sync().any(|other| other != node && is_good(other))
    }

    /// Returns whether an outage of `node` should wait until another replica has caught up. That is false for a volume
    /// without another replica, because waiting would not make it safer.
    pub fn awaits_second_copy(&self, node: &str, is_up: impl Fn(&str) -> bool) -> bool {
        let mut annotations = self.metadata.annotations.iter().flatten();
        self.spec.replicas > 1
            && self.replica_nodes().len() > 1
            && self.holds_last_good_copy(node, is_up)
            && !annotations.any(|(key, value)| key == ALLOW_RESTART && value == "true")
    }

    /// Returns the IDs of the desired snapshots that `node` has, and that no other node that is up reports.
    pub fn last_snapshot_copies(&self, node: &str, is_up: impl Fn(&str) -> bool) -> Vec<&str> {
        let stored = self.record().into_iter().flat_map(|record| &record.snapshots);
        let kept = self.kept_snapshots();
        // A holder stays in the record while its disk is not mounted.
        let reports = |other: &str, id: &str| {
            let report = self.status.nodes.get(other).and_then(|status| status.report.as_ref());
            report.is_some_and(|report| report.snapshots.iter().any(|held| held.id == id && held.finished))
        };
        let last = stored.filter(|(id, snapshot)| {
            self.spec.snapshots.contains_key(*id)
                && !kept.contains_key(*id)
                && snapshot.holders.contains(node)
                && !snapshot
                    .holders
                    .iter()
                    .any(|other| other != node && is_up(other) && reports(other, id))
        });
        last.map(|(id, _)| id.as_str()).collect()
    }
}
