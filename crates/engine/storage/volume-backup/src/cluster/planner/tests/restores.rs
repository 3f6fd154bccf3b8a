//! Restores into new claims.

use super::*;

#[test]
fn restore_is_limited_to_its_own_namespace_unless_the_repository_names_it() {
    for (allowed, is_limited) in [
        (json!([]), true),
        (json!(["bank"]), true),
        (json!(["shop"]), false),
        (json!(["*"]), false),
    ] {
        let mut world = World::with_repository(json!({"allowRecreatedNamespaces": allowed}));
        let source = json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}});
        let copy = typed(claim("copy", source));
        world.view.claims.insert("shop/copy".parse().unwrap(), copy);
        world.add(
            RESTORES,
            "shop",
            "new",
            json!({"repositoryName": "r", "claimName": "copy"}),
        );
        assert_eq!(
            world.work("n1")["restore"]["choice"]["namespace"].is_object(),
            is_limited
        );
    }
}

#[test]
fn failed_restore_is_tried_again_once_its_repository_has_been_edited() {
    let mut world = World::with_repository(json!({}));
    let source = json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}});
    let copy = typed(claim("copy", source));
    world.view.claims.insert("shop/copy".parse().unwrap(), copy);
    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    world.finish("n1", Outcome::failed("refused".into()));
    assert_eq!(world.reason("new"), "Failed");
    world.view.secrets.insert("r".into(), Ok(2));
    world.pass(0);
    world.check(Findings::default());
    assert_eq!(world.reason("new"), "Running");
}

#[test]
fn restore_fills_only_an_unbound_claim_that_names_it() {
    let mut world = World::with_repository(json!({}));
    world.add(
        RESTORES,
        "shop",
        "over",
        json!({"repositoryName": "r", "claimName": "data"}),
    );
    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    assert_eq!(
        (world.reason("over"), world.reason("new")),
        ("ClaimHasVolume", "ClaimNotFound")
    );
    let put = |world: &mut World, claim: &Value| {
        world
            .view
            .claims
            .insert("shop/copy".parse().unwrap(), typed(claim.clone()));
        world.pass(0);
    };
    put(&mut world, &claim("copy", json!({})));
    assert_eq!((world.reason("new"), world.task("n1")), ("NotDataSource", None));

    let mut copy = claim(
        "copy",
        json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}}),
    );
    put(&mut world, &copy);
    assert!(world.log.is_empty(), "pods get no volume before the data is whole");
    world.finish("n1", saved("1", &[]));
    assert_eq!(
        (world.reason("new"), world.log[0].as_str()),
        ("Binding", "/api/v1/persistentvolumes")
    );
    (copy["spec"]["volumeName"], copy["status"]) = ("pvc-copy".into(), json!({"phase": "Bound"}));
    put(&mut world, &copy);
    assert_eq!(world.reason("new"), "Completed");

    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    assert_eq!((world.reason("new"), world.task("n1")), ("AlreadyRestored", None));
}

/// Returns a world in which the Restore `new` is to fill the claim `copy` below `root`.
fn restoring_below(root: &str, teardown: &str) -> World {
    let mut world = World::with_repository(json!({}));
    configure(&mut world, root, teardown);
    let source = json!({"dataSourceRef": {"apiGroup": GROUP, "kind": "Restore", "name": "new"}});
    let name = "shop/copy".parse().unwrap();
    world.view.claims.insert(name, typed(claim("copy", source)));
    world.add(
        RESTORES,
        "shop",
        "new",
        json!({"repositoryName": "r", "claimName": "copy"}),
    );
    world
}

fn configure(world: &mut World, root: &str, teardown: &str) {
    let paths = json!({"nodePathMap": [{"node": "n1", "paths": [root]}]}).to_string();
    let data = [("config.json".into(), paths), ("teardown".into(), teardown.into())];
    world.view.local_path_config = Some(Config::parse("kube-system", &data.into()));
    Arc::make_mut(world.view.classes.get_mut("local-path").unwrap()).reclaim_policy = Some("Delete".into());
}

#[test]
fn restore_never_goes_into_the_directory_of_another_volume() {
    let world = restoring_below("/v/pvc-data/inner", "");
    assert_eq!((world.reason("new"), world.task("n1")), ("UnsupportedClaim", None));
    assert!(world.status("new").to_string().contains("PersistentVolume pvc-data"));

    let mut world = restoring_below("/w/inner", "");
    world.volume_mut().spec.as_mut().unwrap().local.as_mut().unwrap().path = "/w".into();
    world.finish("n1", saved("1", &[]));
    assert_eq!(world.reason("new"), "UnsupportedClaim");
    assert!(!world.view.persistent_volumes.contains_key("pvc-copy"));
}

#[test]
fn restored_volume_has_the_written_directory_and_the_provisioners_policy() {
    for (teardown, policy) in [("", "Delete"), ("mv $VOL_DIR /archive", "Retain")] {
        let mut world = restoring_below("/before", teardown);
        configure(&mut world, "/after", teardown);
        world.finish("n1", saved("1", &[]));
        let spec = json!(world.view.persistent_volumes["pvc-copy"].spec);
        assert_eq!(spec["local"]["path"], "/before/pvc-copy");
        assert_eq!(spec["persistentVolumeReclaimPolicy"], policy);
        assert_eq!(
            world.log.iter().any(|reason| reason == "RestoreWarning"),
            policy == "Retain"
        );
    }
}
