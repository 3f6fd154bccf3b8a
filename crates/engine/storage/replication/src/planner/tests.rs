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

    fn message(&mut self) -> String {
        self.plan().obstacle.unwrap().to_string()
    }

    fn node(&mut self, name: &str) -> &mut NodeFacts {
        self.cluster.nodes.get_mut(name).unwrap()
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
    assert_eq!(
        volume.message(),
        "no node can take a replica: d is short of disk space (free some, or delete snapshots)"
    );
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
    assert!(
        volume
            .message()
            .contains("the newest copy is not known: a is not reporting")
    );
    assert_eq!(volume.record.primary, None);
    volume.wish.decision = decision(volume.record.epoch);
    volume.plan();
    assert!(volume.record.is_primary("c") && volume.record.is_last_copy("c"));
}

#[test]
fn epoch_with_writes_is_renewed_after_the_interval_or_a_detachment() {
    for (attached, is_written, now_ms, renews) in [
        (true, true, 29_000, false),
        (true, true, 30_000, true),
        (true, false, 30_000, false),
        (false, true, 0, true),
    ] {
        let mut volume = Volume::active();
        let epoch = volume.record.epoch;
        volume.wish.attached = attached.then(|| "a".to_owned());
        volume.report("c").confirmed = is_written.then_some((epoch, 0));
        volume.cluster.now_ms = now_ms;
        assert_eq!(volume.plan().record.epoch > epoch, renews, "{attached} {now_ms}");
        volume.report_faults(&[]);
        assert_eq!(volume.plan().record.served, volume.record.epoch);
    }
}

#[test]
fn later_record_stops_the_volume_unless_a_spare_node_has_it_from_another_restore() {
    for (node, incarnation, is_opened, phase) in [
        ("b", "discarded", false, Phase::Active),
        ("b", "discarded", true, Phase::Recovering),
        ("b", "", false, Phase::Recovering),
        ("c", "discarded", false, Phase::Recovering),
    ] {
        let mut volume = Volume::active();
        volume.wish.replicas = 3;
        let later = volume.plan().record.revision + 9;
        let report = volume.report(node);
        (report.revision, report.incarnation) = (later, incarnation.to_owned());
        report.replica.as_mut().unwrap().fence = if is_opened { later } else { 0 };
        let record = volume.plan().record;
        assert!(record.phase == phase && record.epoch > later, "{node} {record:?}");
    }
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
fn snapshot_is_lost_until_its_last_holder_rejoins() {
    let mut volume = Volume::active();
    volume.wish.snapshots.insert("s".to_owned());
    volume.plan();
    let held = crate::SnapshotReport {
        id: "s".to_owned(),
        cut: 1,
        size_bytes: 4096,
        finished: true,
    };
    volume.report("c").snapshots = vec![held.clone()];
    volume.wish.deleted = true;
    volume.plan();
    let facts = volume.cluster.nodes.remove("c").unwrap();
    volume.reports.remove("c");
    for _ in 0..3 {
        assert!(volume.plan().record.has_lost_snapshot());
    }
    volume.cluster.nodes.insert("c".to_owned(), facts);
    volume.report("c").snapshots = vec![held];
    assert!(volume.plan().record.snapshots["s"].holders.contains("c"));
}

#[test]
fn snapshots_of_a_deleted_volume_are_scrubbed_and_the_result_lasts() {
    let mut volume = Volume::active();
    volume.report("c").snapshots = vec![crate::SnapshotReport {
        id: "s".to_owned(),
        cut: 7,
        size_bytes: 4096,
        finished: true,
    }];
    volume.wish.snapshots.insert("s".to_owned());
    volume.plan();
    volume.wish.deleted = true;
    assert_eq!(volume.plan().record.snapshot_scrub, None);

    volume.wish.snapshot_scrub = 5;
    volume.plan();
    assert_eq!(volume.record.pending_snapshot_scrub("a"), None);
    for (scrub, pending) in [(4, Some(5)), (5, None)] {
        volume.report("c").snapshot_scrub = Some(crate::SnapshotVerdict {
            scrub,
            repaired: 0,
            damaged: ["s".to_owned()].into(),
        });
        assert_eq!(volume.plan().record.pending_snapshot_scrub("c"), pending);
    }
    volume.report("c").snapshot_scrub = None;
    let scrub = volume.plan().record.snapshot_scrub.unwrap();
    assert!(scrub.pending.is_empty() && scrub.verdicts["c"].damaged.contains("s"));
    volume.wish.snapshots.clear();
    assert!(volume.plan().record.snapshot_scrub.unwrap().verdicts.is_empty());
}

#[test]
fn snapshot_that_a_node_already_has_is_never_pending() {
    let mut volume = Volume::active();
    volume.report("c").snapshots = vec![crate::SnapshotReport {
        id: "s".to_owned(),
        cut: 7,
        size_bytes: 4096,
        finished: true,
    }];
    assert!(volume.plan().record.snapshots.is_empty());
    volume.wish.snapshots.insert("s".to_owned());
    let snapshot = &volume.plan().record.snapshots["s"];
    assert!(snapshot.state == crate::SnapshotState::Ready && snapshot.cut == 7);
    assert!(snapshot.holders.iter().eq(["c"]));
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

#[test]
fn placement_obstacle_names_each_nodes_cause() {
    let mut volume = Volume::active();
    volume.wish.replicas = 3;
    volume.node("b").free_bytes = 0;
    assert!(
        volume
            .message()
            .ends_with(": b and d are short of disk space (free some, or delete snapshots)")
    );
    volume.node("b").eligible = false;
    assert!(volume.message().contains(": b is cordoned"));
    volume.node("b").evacuate = true;
    assert!(volume.message().contains(": b is evacuated"));
    volume.node("b").alive = false;
    assert!(volume.message().contains(": b is down (start the member), d is short"));
    volume.cluster.nodes.retain(|node, _| volume.record.mentions(node));
    assert_eq!(volume.plan().obstacle, Some(Obstacle::TooFewNodes));
    volume.report_faults(&[("c", Fault::DiskError)]);
    volume.plan();
    volume.cluster.now_ms = 60_000;
    assert!(volume.message().contains(": c is failing"));
}

#[test]
fn seed_obstacle_names_only_the_holders() {
    let mut volume = Volume::new();
    volume.wish.seed = Some(crate::Seed::default());
    assert_eq!(volume.plan().obstacle, Some(Obstacle::SeedMissing));
    volume.wish.seed_holders = (1..=7).map(|number| format!("n{number}")).collect();
    assert!(
        volume
            .message()
            .contains(": n1, n2, n3, n4, n5 and 2 more are not in the cluster")
    );
}

#[test]
fn unavailable_volume_tells_a_missing_image_from_a_silent_node() {
    let mut volume = Volume::active();
    volume.report_faults(&[("a", Fault::Missing), ("c", Fault::Unreachable)]);
    assert!(volume.message().contains("a is without a usable image"));
    assert!(volume.message().contains("c is not answering"));
    volume.node("c").alive = false;
    assert!(volume.message().contains("c is down"));
}

#[test]
fn failover_drops_the_dead_primary_as_soon_as_only_another_replica_answers() {
    for (alive, answering, dropped) in [
        (false, "c", true),
        (false, "", false),
        (false, "ac", false),
        (true, "c", false),
    ] {
        let mut volume = Volume::active();
        volume.node("a").alive = alive;
        volume.wish.attached = Some("c".to_owned());
        volume.plan();
        volume.report("c").primary = Some(PrimaryReport {
            epoch: volume.record.epoch,
            answering: answering.chars().map(String::from).collect(),
            ..PrimaryReport::default()
        });
        volume.plan();
        assert_eq!(volume.record.is_last_copy("c"), dropped, "{alive} {answering}");
    }
}

#[test]
fn rebooted_copy_waits_for_one_that_it_was_not_compared_with() {
    for (is_rebooted, fault, waits) in [
        (true, Fault::Unreachable, true),
        (true, Fault::Missing, true),
        (true, Fault::RolledBack, false),
        (true, Fault::DiskFull, false),
        (false, Fault::Unreachable, false),
    ] {
        let mut volume = Volume::active();
        volume.wish.attached = Some("a".to_owned());
        volume.report_faults(&[("c", fault)]);
        let primary = volume.report("a").primary.as_mut().unwrap();
        primary.rebooted.extend(is_rebooted.then(|| "a".to_owned()));
        let message = volume.plan().obstacle.map(|obstacle| obstacle.to_string());
        let names_way_out = message.is_some_and(|message| message.contains("engenho volume recover --from a"));
        assert_eq!(names_way_out, waits, "{fault:?}");
        assert_eq!(volume.record.is_last_copy("a"), !waits, "{fault:?}");
    }
}

#[test]
fn idle_volume_names_the_wait_of_a_rebooted_copy_at_once() {
    let mut volume = Volume::active();
    volume.report_faults(&[("c", Fault::Unreachable)]);
    let primary = volume.report("a").primary.as_mut().unwrap();
    primary.rebooted.insert("a".to_owned());
    assert!(volume.message().contains("engenho volume recover --from a"));
}

#[test]
fn next_node_is_attached_once_the_holder_or_a_copy_confirms_the_end_of_the_lease() {
    for (witness, renewal_left_ms, attaches) in [("a", 1, true), ("c", 0, true), ("c", 1, false), ("b", 0, false)] {
        let mut volume = Volume::active();
        volume.cluster.guarded = true;
        for node in ["a", "b"] {
            volume.wish.attached = Some(node.to_owned());
            assert_eq!(volume.plan().record.attached, node == "a");
        }
        volume.report(witness).fenced = Some(volume.record.revision);
        volume.wish.renewal_left_ms = renewal_left_ms;
        assert_eq!(volume.plan().record.is_attached_to("b"), attaches, "{witness}");
    }
}

#[test]
fn surplus_replica_stays_after_a_restart_of_the_primary_that_found_damage() {
    let mut volume = Volume::active();
    volume.wish.replicas = 1;
    for (unrepaired, in_sync) in [(1, 2), (0, 1)] {
        volume.record.scrubbed = Some(crate::Verdict {
            scrub: 1,
            unrepaired,
            ..Default::default()
        });
        assert_eq!(volume.plan().record.in_sync().count(), in_sync);
    }
}
