//! Tests of the planner's policies. The simulation covers its safety.

use super::*;
use crate::{Decision, Fault, NodeFacts};

struct Volume {
    record: Record,
    reports: BTreeMap<String, Report>,
    wish: Wish,
    cluster: Cluster,
}

impl Volume {
    /// Returns a new volume with two replicas, for a pod on `a`.
    fn new() -> Self {
        let nodes = [
            ("a", "east", 5000),
            ("b", "east", 9000),
            ("c", "west", 6000),
            ("d", "north", 100),
        ];
        let nodes = nodes.map(|(name, zone, free_bytes)| {
            (
                name.to_owned(),
                NodeFacts {
                    alive: true,
                    eligible: true,
                    zone: zone.to_owned(),
                    free_bytes,
                    ..NodeFacts::default()
                },
            )
        });
        Self {
            record: Record::default(),
            reports: BTreeMap::new(),
            wish: Wish {
                size_bytes: 4096,
                replicas: 2,
                preferred: Some("a".to_owned()),
                ..Wish::default()
            },
            cluster: Cluster {
                rebuild_after_ms: 60_000,
                nodes: nodes.into(),
                ..Cluster::default()
            },
        }
    }

    fn active() -> Self {
        let mut volume = Self::new();
        volume.plan();
        volume.report("a");
        volume.report("c");
        volume.plan();
        volume.report_faults(&[]);
        volume.plan();
        volume
    }

    fn plan(&mut self) -> Plan {
        let plan = plan(&self.record, &self.reports, &self.wish, &self.cluster);
        self.record = plan.record.clone();
        plan
    }

    fn report(&mut self, node: &str) -> &mut Report {
        let report = self.reports.entry(node.to_owned()).or_default();
        report.revision = self.record.revision;
        report.incarnation = self.record.incarnation.clone();
        report.replica = Some(ReplicaReport {
            instance: 1,
            complete: true,
            ..ReplicaReport::default()
        });
        report
    }

    fn report_faults(&mut self, faults: &[(&str, Fault)]) {
        self.report("a").primary = Some(PrimaryReport {
            epoch: self.record.epoch,
            serving: faults.is_empty(),
            answering: self.record.in_sync().map(str::to_owned).collect(),
            faults: faults.iter().map(|(node, fault)| (node.to_string(), *fault)).collect(),
            ..PrimaryReport::default()
        });
    }
}

#[test]
fn replicas_go_to_the_pods_node_and_another_zone_with_room() {
    assert!(Volume::active().record.in_sync().eq(["a", "c"]));
}

#[test]
fn single_replica_waits_for_its_node() {
    let mut volume = Volume::new();
    (volume.wish.replicas, volume.wish.preferred) = (1, Some("d".to_owned()));
    assert_eq!(volume.plan().obstacle, Some(Obstacle::NoNode));
    assert!(volume.record.replicas.is_empty());
}

#[test]
fn idle_volume_keeps_an_unreachable_replica_until_the_rebuild_delay() {
    let mut volume = Volume::active();
    volume.report_faults(&[("c", Fault::Unreachable)]);
    assert_eq!(volume.plan().requeue_after_ms, Some(60_000));
    assert!(volume.record.in_sync().eq(["a", "c"]));
    volume.cluster.now_ms = 60_000;
    volume.plan();
    assert!(volume.record.is_last_copy("a"));
}

#[test]
fn replica_with_the_mildest_fault_stays() {
    let mut volume = Volume::active();
    volume.report_faults(&[("a", Fault::DiskError), ("c", Fault::DiskFull)]);
    volume.plan();
    assert!(volume.record.is_last_copy("c"));
}

#[test]
fn restored_volume_waits_for_a_silent_replica_or_a_current_decision() {
    let mut volume = Volume::active();
    let decision = |epoch| {
        Some(Decision {
            node: "c".to_owned(),
            epoch,
        })
    };
    volume.wish.decision = decision(volume.record.epoch);
    volume.cluster.incarnation = "restored".to_owned();
    volume.plan();
    volume.report("c");
    assert_eq!(volume.plan().obstacle, Some(Obstacle::Undecided(vec!["a".to_owned()])));
    assert_eq!(volume.record.primary, None);
    volume.wish.decision = decision(volume.record.epoch);
    volume.plan();
    assert!(volume.record.is_primary("c") && volume.record.is_last_copy("c"));
}

#[test]
fn record_and_reports_survive_json() {
    let Volume { record, reports, .. } = Volume::active();
    let json = serde_json::to_value((&record, &reports)).unwrap();
    assert_eq!(json[0]["readyBytes"], 4096);
    assert_eq!(json[0]["replicas"]["c"]["state"], "InSync");
    assert_eq!((record, reports), serde_json::from_value(json).unwrap());
}

#[test]
fn snapshot_of_a_deleted_volume_returns_with_its_disk() {
    let mut volume = Volume::active();
    volume.wish.snapshots.insert("s".to_owned());
    volume.plan();
    let held = crate::SnapshotReport {
        id: "s".to_owned(),
        cut: 1,
        size_bytes: 4096,
        finished: true,
    };
    volume.wish.deleted = true;
    for mounted in [true, true, false, false, true] {
        volume.report("a").replica = None;
        let report = volume.report("c");
        (report.replica, report.snapshots) = (None, mounted.then(|| held.clone()).into_iter().collect());
        volume.plan();
        assert_eq!(volume.record.snapshots["s"].holders.contains("c"), mounted);
    }
    assert!(volume.record.replicas.is_empty());
}

#[test]
fn restore_to_before_the_first_replica_starts_a_new_origin() {
    let mut volume = Volume::new();
    volume.cluster.nodes.clear();
    volume.plan();
    let origin = volume.record.origin;
    volume.cluster.incarnation = "restored".to_owned();
    assert_eq!(volume.plan().record.phase, Phase::Recovering);
    assert_eq!(volume.plan().record.phase, Phase::Creating);
    assert_ne!(volume.record.origin, origin);
}
