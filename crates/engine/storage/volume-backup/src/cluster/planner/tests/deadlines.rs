//! The ledgers of claims, and the alarms about missing backups.

use super::*;

#[test]
fn missing_backup_of_a_members_schedule_raises_an_alarm_whatever_the_reason() {
    let faults: [(fn(&mut World), &str); 4] = [
        (|_| (), "node n2 has not finished"),
        (|world| world.view.peers[1].is_ready = false, "is not ready"),
        (
            |world| world.view.peers[1].records.clear(),
            "no member has a backup schedule",
        ),
        (
            |world| drop((world.view.peers.pop(), world.view.nodes.remove("n2"))),
            "no node has a current copy",
        ),
    ];
    for (fault, cause) in faults {
        let mut world = World::new();
        world.publish(1);
        fault(&mut world);
        world.pass(2 * HOUR_MS);
        assert_eq!(world.alarms(), "");
        world.view.now_ms += HOUR_MS;
        assert!(
            world.alarms().starts_with("BackupOverdue: claim shop/data"),
            "it needs no leader"
        );
        world.pass(0);
        world.pass(60_000);
        assert!(world.alarms().contains(cause), "{}", world.alarms());
        assert_eq!(world.log, ["BackupOverdue"]);
    }
}

#[test]
fn claim_on_a_member_without_a_schedule_is_overdue_until_it_opts_out() {
    let mut world = World::new();
    world.pass(0);
    assert!(
        !world.view.persistent_volumes["pvc-data"]
            .annotations()
            .contains_key(ANNOTATION)
    );
    world.publish(0);
    world.pass(2 * HOUR_MS);
    world.publish(0);
    assert!(
        world
            .alarms()
            .contains("node n2, which has the volume, has no backup schedule")
    );
    let claim = world.view.claims.values_mut().next().unwrap();
    Arc::make_mut(claim)
        .annotations_mut()
        .insert(catalog::BACKUP_ANNOTATION.into(), "false".into());
    world.pass(0);
    assert_eq!(world.alarms(), "");
}

#[test]
fn ledger_drops_a_backup_that_its_node_forgot_but_outlives_the_nodes_state() {
    for (has_attempted, error, left, expected) in [
        (true, None, Some("0"), Some("0")),
        (true, None, None, None),
        (false, None, None, Some("1")),
        (true, Some("failed"), None, Some("1")),
    ] {
        let mut world = World::scheduled(false);
        let saved_ms = world.view.now_ms;
        let proof = crate::Verification {
            claim: "shop/data".into(),
            backup: "1".into(),
            time_ms: saved_ms,
        };
        world.view.peers[1].notice.verified.push(proof);
        world.pass(1_000);
        world.view.peers[1].notice.verified.clear();
        let record = &mut world.view.peers[1].records[0];
        record.since_ms = saved_ms + 1;
        record.attempt_ms = if has_attempted { saved_ms + 2 } else { 0 };
        record.error = error.map(str::to_owned);
        record.last = left.map(|id| serde_json::from_value(json!({"id": id, "timeMs": saved_ms - 1})).unwrap());
        world.pass(1_000);
        let mut records = Vec::new();
        world.report().amend(&mut records);
        assert_eq!(records[0].last.as_ref().map(|last| last.id.as_str()), expected);
        assert_eq!(
            world.report().verifications().count(),
            usize::from(expected == Some("1"))
        );
    }
}

#[test]
fn damage_that_another_member_found_lasts_until_the_next_backup() {
    let mut world = World::new();
    world.publish(1);
    world.view.peers[0].notice.damaged.push("1".into());
    world.pass(0);
    world.view.peers[0].notice.damaged.clear();
    world.pass(1_000);
    assert!(world.alarms().starts_with("BackupDamaged: claim shop/data"));
    world.publish(1);
    assert_eq!(world.alarms(), "");
}

#[test]
fn claim_that_loses_its_volume_is_overdue_until_it_opts_out() {
    let faults: [fn(&mut World); 3] = [
        |world| world.view.persistent_volumes.clear(),
        |world| world.volume_mut().spec.as_mut().unwrap().claim_ref = None,
        |world| {
            world.view.persistent_volumes.clear();
            world.view.peers[1].records.clear();
        },
    ];
    for is_object in [false, true] {
        for fault in faults {
            let mut world = World::scheduled(is_object);
            world.claim_mut().status.get_or_insert_default().phase = Some("Lost".into());
            fault(&mut world);
            world.pass(0);
            assert_eq!(world.alarms(), "", "a restore replaces the PersistentVolume");
            world.view.now_ms += 61_000;
            let alarms = world.alarms();
            assert!(alarms.starts_with("BackupOverdue: claim shop/data"), "{alarms}");
            assert!(alarms.contains("lost its PersistentVolume"), "{alarms}");
            world.pass(0);
            assert_eq!(world.alarms(), alarms);
            assert_eq!(world.log, ["BackupOverdue"]);
            let annotations = world.claim_mut().annotations_mut();
            annotations.insert(catalog::BACKUP_ANNOTATION.into(), "false".into());
            world.pass(0);
            assert_eq!(world.alarms(), "");
        }
    }
}

#[test]
fn neither_an_import_nor_a_reset_nor_a_clock_step_hides_a_missing_backup() {
    for is_object in [false, true] {
        for (key, value, cause) in [
            ("engenho.io/import-pending", "true", "engenho import finish"),
            ("engenho.io/local-path-directory", "pending", "has not finished"),
        ] {
            let mut world = World::scheduled(is_object);
            world.volume_mut().annotations_mut().insert(key.into(), value.into());
            world.pass(3 * HOUR_MS);
            assert!(world.alarms().contains(cause), "{}", world.alarms());
        }
        let mut world = World::scheduled(is_object);
        world.view.now_ms -= 500 * HOUR_MS;
        world.pass(0);
        world.pass(3 * HOUR_MS);
        assert!(world.alarms().contains("BackupOverdue"), "{is_object}");
    }
}
