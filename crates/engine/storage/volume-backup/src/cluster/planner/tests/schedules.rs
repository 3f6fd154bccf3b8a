//! BackupSchedules and manual Backups.

use super::*;

#[test]
fn schedule_retries_expires_and_replaces_damaged_backups() {
    let mut world = World::with_repository(json!({"location": "/share", "checkInterval": "4h"}));
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    world.finish("n2", Outcome::failed("/share is full".into()));
    assert!(world.status("s").to_string().contains("<r> is full"));
    assert_eq!((world.reason("s"), world.task("n2")), ("Waiting", None));
    world.pass(60_000);
    world.finish("n2", saved("1", &[]));
    assert_eq!(world.reason("s"), "BackedUp");

    world.pass(3 * HOUR_MS);
    assert!(world.alarms().contains("has not finished") && world.reason("s") == "Overdue");
    world.finish("n2", saved("2", &["1"]));
    assert_eq!(
        (world.phases(), world.alarms().as_str()),
        (vec![Phase::Failed, Phase::Completed], "")
    );

    world.pass(HOUR_MS - 30_000);
    world.check(Findings {
        damaged: vec!["2".into()],
        damage: Some("lost data".into()),
        ..Findings::default()
    });
    assert_eq!(world.phases(), [Phase::Failed, Phase::Damaged, Phase::Running]);
    assert!(world.alarms().starts_with("BackupDamaged: BackupRepository r"));
}

#[test]
fn edit_of_a_schedule_neither_raises_nor_clears_an_alarm() {
    let edit = |world: &mut World, generation: u64| {
        let path = format!("{}/s", crate::cluster::objects::collection(SCHEDULES, "shop"));
        let schedule = world.stored.get_mut(&path).unwrap();
        schedule["metadata"]["generation"] = generation.into();
        schedule["spec"]["interval"] = "1h".into();
        world.pass(0);
    };
    let mut world = World::with_repository(json!({"location": "/share"}));
    world.add(
        SCHEDULES,
        "shop",
        "s",
        json!({"repositoryName": "r", "interval": "24h"}),
    );
    world.pass(300_000);
    world.finish("n2", saved("1", &[]));
    world.pass(3 * HOUR_MS);
    edit(&mut world, 2);
    assert_eq!(world.alarms(), "");
    world.pass(2 * HOUR_MS);
    assert!(world.alarms().starts_with("BackupOverdue"));
    edit(&mut world, 3);
    assert!(world.alarms().starts_with("BackupOverdue"));
}

#[test]
fn metrics_get_the_failure_of_a_backup_schedule_until_the_next_success() {
    let failed = World::failed;
    let mut world = World::with_repository(json!({"location": "/share"}));
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    assert_eq!(failed(&world), [false]);
    world.finish("n2", Outcome::failed("the disk is full".into()));
    assert_eq!(failed(&world), [true]);
    world.pass(60_000);
    assert_eq!(failed(&world), [true], "a running retry does not clear it");
    world.finish("n2", saved("1", &[]));
    assert_eq!(failed(&world), [false]);

    let mut world = World::new();
    world.publish(1);
    assert!(failed(&world).is_empty(), "a member reports its own schedule");
}

#[test]
fn lost_claim_is_reported_by_its_schedule_until_it_opts_out() {
    let mut world = World::with_repository(json!({}));
    let mut lost = claim("data", json!({"volumeName": "gone"}));
    lost["status"] = json!({"phase": "Lost"});
    let name: crate::ClaimName = "shop/data".parse().unwrap();
    world.view.claims.insert(name.clone(), typed(lost.clone()));
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    assert_eq!(world.reason("s"), "ClaimLost");
    lost["metadata"]["annotations"][catalog::BACKUP_ANNOTATION] = "false".into();
    world.view.claims.insert(name, typed(lost));
    world.pass(0);
    assert_eq!(world.reason("s"), "NoClaims");
}

#[test]
fn end_of_a_schedule_is_an_event_and_leaves_no_summary() {
    let mut world = World::scheduled(true);
    assert!(world.view.summary.is_some());
    world.stored.clear();
    world.pass(3 * HOUR_MS);
    assert_eq!(world.log, ["BackupUnscheduled"]);
    assert_eq!(world.view.summary, None);
}

#[test]
fn failed_manual_backup_is_reported_until_the_next_success() {
    let mut world = World::with_repository(json!({}));
    let spec = json!({"repositoryName": "r", "claimName": "data"});
    world.add(BACKUPS, "shop", "a", spec.clone());
    world.finish("n2", Outcome::failed("the hook failed".into()));
    assert_eq!(world.failed(), [true]);
    world.add(BACKUPS, "shop", "b", spec);
    assert_eq!(world.failed(), [true]);
    world.finish("n2", saved("1", &[]));
    assert!(world.failed().is_empty());
}

#[test]
fn shared_volume_is_backed_up_by_the_node_in_charge() {
    let mut world = World::with_repository(json!({}));
    let volume = world.volume_mut();
    volume.spec.as_mut().unwrap().node_affinity = None;
    let marks = [(SHARED, "true"), (SHARED_NODE, "n1")];
    let marks = marks.map(|(key, value)| (key.to_owned(), value.to_owned()));
    volume.annotations_mut().extend(marks);
    world.add(SCHEDULES, "shop", "s", json!({"repositoryName": "r", "interval": "1h"}));
    world.finish("n1", saved("1", &[]));
    assert_eq!(world.phases(), [Phase::Completed]);
}
