//! The upkeep of BackupRepositories, and who may use them.

use super::*;

#[test]
fn hung_repository_raises_an_alarm_and_yields_until_it_answers() {
    let mut world = World::with_repository(json!({}));
    world.view.secrets.insert("other".into(), Ok(1));
    world.add(REPOSITORIES, "", "other", json!({}));
    world.check(Findings::default());
    for (name, repository) in [("a", "r"), ("b", "r"), ("c", "other")] {
        world.add(
            BACKUPS,
            "shop",
            name,
            json!({"repositoryName": repository, "claimName": "data"}),
        );
    }
    let hung = || Outcome::unavailable("no answer".into());
    world.finish("n2", hung());
    assert_eq!(world.reason("r"), "Unavailable");
    assert_eq!(
        world.alarms(),
        "BackupCheckFailed: BackupRepository r: node n2 cannot use it: no answer: see `kubectl describe backuprepository r`\n"
    );
    assert_eq!(world.phases(), [Phase::Failed, Phase::Pending, Phase::Running]);
    world.finish("n2", saved("1", &[]));
    world.finish("n2", hung());
    for (outcome, reason) in [(hung(), "Unavailable"), (Outcome::default(), "Checked")] {
        assert_eq!(world.task("n2"), None);
        world.pass(RETRY_MS);
        assert_eq!(world.work("n2"), "probe");
        world.finish("n2", outcome);
        assert_eq!(world.reason("r"), reason);
    }
    assert_eq!(world.alarms(), "");
}

#[test]
fn prune_that_did_not_happen_is_repeated_and_its_failure_is_an_alarm() {
    let mut world = World::with_repository(json!({}));
    world.pass(DAY_MS);
    let in_use = Outcome {
        findings: Some(Findings::default()),
        needs_prune: true,
        ..Outcome::default()
    };
    world.finish("n1", in_use);
    assert_eq!(world.task("n1"), None);
    world.pass(HOUR_MS);
    assert_eq!(world.work("n1"), "prune");
    world.finish("n1", Outcome::failed("no answer".into()));
    assert_eq!(world.reason("r"), "PruneFailed");
    assert!(world.alarms().contains("the latest prune failed: no answer"));
    world.pass(HOUR_MS);
    world.finish("n1", Outcome::default());
    world.pass(HOUR_MS);
    assert_eq!(
        (world.reason("r"), world.alarms().as_str(), world.task("n1")),
        ("Checked", "", None)
    );
}

#[test]
fn task_ends_with_its_node_and_only_forget_deletes_data() {
    let mut world = World::with_repository(json!({}));
    let spec = json!({"repositoryName": "r", "claimName": "data"});
    world.add(BACKUPS, "shop", "a", spec.clone());
    world.add(BACKUPS, "shop", "b", spec);
    world.view.peers[1].is_ready = false;
    world.pass(0);
    assert_eq!(
        (world.reason("a"), world.reason("b"), world.task("n2")),
        ("Failed", "NoNode", None)
    );
    world.view.peers[1].is_ready = true;
    world.pass(0);
    world.finish("n2", saved("1", &[]));
    for backup in world
        .stored
        .values_mut()
        .filter(|object| object["spec"]["claimName"] == "data")
    {
        backup["spec"]["forget"] = true.into();
    }
    world.pass(0);
    assert_eq!(world.phases(), [Phase::Completed]);
    world.finish("n1", Outcome::default());
    assert_eq!(world.phases(), []);
}

#[test]
fn repository_serves_only_its_namespaces_and_nodes() {
    for (spec, reason) in [
        (
            json!({"namespaceSelector": {"matchLabels": {"team": "a"}}}),
            "RepositoryNotFound",
        ),
        (json!({"nodeSelector": {"kubernetes.io/hostname": "n1"}}), "NoNode"),
    ] {
        let mut world = World::with_repository(spec);
        world.add(
            BACKUPS,
            "shop",
            "b",
            json!({"repositoryName": "r", "claimName": "data"}),
        );
        assert_eq!((world.reason("b"), world.task("n2")), (reason, None));
    }
}
