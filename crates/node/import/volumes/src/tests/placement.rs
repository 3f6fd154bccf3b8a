//! Placement and adoption.

use engenho_mounts::local_path::MOVED_TO;

use super::*;

#[tokio::test]
async fn volume_is_adopted_only_on_its_own_machine() {
    for (machine_id, flags, host, is_adopted, code) in [
        ("m1", "", "n1", true, "volume-adopted"),
        ("m2", "", "n2", true, "volume-adopted"),
        // The path exists here, which does not outweigh a machine ID.
        ("other", "", "n1", false, "volume-copied"),
        ("", "", "n1", true, "volume-machine-guessed"),
        ("m2", "--copy-volumes", "n2", false, "volume-copied"),
        ("other", "--same-machine old=n2", "n2", true, "volume-adopted"),
        (
            "m1",
            "--same-machine old=n1 --volume-node shop/db=n2",
            "n2",
            false,
            "volume-copied",
        ),
    ] {
        let world = World::new(machine_id);
        let report = world.import(flags).await.unwrap();
        assert!(report.findings().any(|finding| finding.code == code), "{report}");
        let spec = world.spec();
        assert_eq!(spec["nodeAffinity"], affinity(host), "{machine_id} {flags}");
        assert_eq!(spec["persistentVolumeReclaimPolicy"], "Retain");
        assert!(world.has_path(&if is_adopted {
            world.data.clone()
        } else {
            world.destination()
        }));
        assert_eq!(world.may_finish().await, is_adopted && host == "n1");
        world.import("").await.unwrap();
        assert_eq!(world.spec(), spec, "a later pass needs no flags");
    }
}

#[tokio::test]
async fn volume_without_affinity_follows_its_pods() {
    for (pods, host, code) in [
        (vec![pod_on("old")], "n1", "volume-copied"),
        (Vec::new(), "n2", "volume-shared"),
    ] {
        let world = World::new("other");
        world.source.lock().volume.as_mut().unwrap()["spec"]["nodeAffinity"] = Value::Null;
        world.source.lock().nodes.push(node("second", "m2"));
        world.source.lock().pods = pods;
        assert!(
            world
                .import("")
                .await
                .unwrap()
                .findings()
                .any(|finding| finding.code == code)
        );
        assert_eq!(world.spec()["nodeAffinity"], affinity(host));
    }
}

#[tokio::test]
async fn device_of_another_machine_is_offered_on_no_node() {
    let world = World::new("other");
    world.source.lock().volume.as_mut().unwrap()["spec"]["hostPath"] = json!({"path": "/dev/disk-of-old"});
    world.import("").await.unwrap();
    assert_eq!(world.spec()["nodeAffinity"], affinity("not_imported"));
}

#[tokio::test]
async fn mistyped_names_are_refused() {
    let world = World::new("m1");
    for flags in ["--same-machine typo=n1", "--volume-node old=typo"] {
        assert!(world.import(flags).await.unwrap_err().to_string().contains("typo"));
    }
    world.import("").await.unwrap();
    let pass = pass(Stage::Last, "--volumes-from typo=pod");
    crate::transfer(&world.member, &pass, &|_| {}).await.unwrap_err();
}

#[tokio::test]
async fn adopted_volume_is_in_the_inventory_and_must_exist() {
    let world = World::new("m1");
    world.import("").await.unwrap();
    assert!(world.transfer(Stage::Last, "").await.is_ready);
    assert_eq!(world.member.inventory.directories().unwrap(), [world.data.as_path()]);
    std::fs::remove_dir_all(&world.data).unwrap();
    assert!(!world.may_finish().await);
    assert!(world.transfer(Stage::Last, "").await.is_failure && !world.data.exists());
}

#[tokio::test]
async fn each_import_asks_for_another_last_pass() {
    let world = World::new("m1");
    world.import("").await.unwrap();
    assert!(world.transfer(Stage::Last, "").await.is_ready);
    world.import("").await.unwrap();
    assert!(!world.transfer(Stage::Early, "").await.is_ready);
}

#[tokio::test]
async fn lost_directory_or_node_is_not_taken_for_a_user() {
    let mut world = World::new("m2");
    world.import("").await.unwrap();
    assert!(world.reports("volume-in-use").await);
    let lost = world.target.lock().nodes.pop();
    assert!(world.reports("volume-missing").await && !world.reports("volume-in-use").await);
    world.target.lock().nodes.extend(lost);
    std::fs::remove_dir_all(&world.data).unwrap();
    world.member.node = Some("n2".into());
    assert!(world.transfer(Stage::Last, "").await.is_failure);
    world.member.node = Some("n1".into());
    assert!(world.reports("volume-missing").await && !world.reports("volume-in-use").await);
}

#[tokio::test]
async fn adoption_follows_pods_that_move_between_passes() {
    let world = World::new("m1");
    world.source.lock().volume.as_mut().unwrap()["spec"]["nodeAffinity"] = Value::Null;
    world.source.lock().nodes.push(node("second", "m2"));
    for (user, host, warns) in [
        (Some("old"), "n1", false),
        (Some("second"), "n2", true),
        (None, "n2", false),
    ] {
        world.source.lock().pods = Vec::from_iter(user.map(pod_on));
        let report = world.import("").await.unwrap();
        assert_eq!(
            report.findings().any(|finding| finding.code == "volume-node-changed"),
            warns
        );
        assert_eq!(world.spec()["nodeAffinity"], affinity(host));
    }
}

#[tokio::test]
async fn running_pass_does_not_undo_a_new_placement() {
    let world = World::new("other");
    world.import("").await.unwrap();
    let mut read = world.member.imported().await.unwrap().remove(0);
    world.import("--volume-node old=n2").await.unwrap();
    world
        .member
        .save(&mut read, crate::record::State::Ready)
        .await
        .unwrap_err();
    assert_eq!(world.transfer(Stage::Last, "").await.node, "n2");
}

#[tokio::test]
async fn volume_that_was_restored_elsewhere_is_not_moved_here() {
    let world = World::new("m1");
    world.import("").await.unwrap();
    world.target.lock().volume.as_mut().unwrap()["metadata"]["annotations"][MOVED_TO] = "n2".into();
    assert!(world.move_out(Stage::Finished).await.unwrap().message.contains("on n2") && world.data.exists());
}

#[tokio::test]
async fn stateful_set_that_deletes_claims_when_stopped_is_reported() {
    for (policy, count) in [("Delete", 1), ("Retain", 0)] {
        let world = World::new("m1");
        world.source.lock().volume = Some(json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "spec": {
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": policy}, "volumeClaimTemplates": [{}],
        }}));
        assert_eq!(world.import("").await.unwrap().findings().count(), count);
    }
}

#[tokio::test]
async fn immutable_fields_change_only_where_needed_and_keep_their_originals() {
    for (flags, is_changed) in [("", false), ("--volume-node n1=n2", true)] {
        let world = World::new("m1");
        world.source.lock().nodes = vec![node("n1", "m1")];
        world.source.lock().volume.as_mut().unwrap()["spec"]["nodeAffinity"] = affinity("n1");
        let report = world.import(flags).await.unwrap();
        let is_reported = report
            .findings()
            .any(|finding| finding.code == "volume-differs-from-file");
        let volume = world.target.lock().volume.clone().unwrap();
        let originals = volume["metadata"]["annotations"]["engenho.io/import-originals"].as_str();
        let expected = json!({"spec.hostPath.path": [world.data], "spec.hostPath.type": ["DirectoryOrCreate"],
            "spec.nodeAffinity": [affinity("n1")]});
        let originals = originals.map(|text| serde_json::from_str::<Value>(text).unwrap());
        assert_eq!((originals, is_reported), (is_changed.then_some(expected), is_changed));
    }
}

#[tokio::test]
async fn copy_can_be_deleted_with_its_claim_only_if_the_source_would_have() {
    let key = crate::plan::PROVISIONED_BY;
    for (old, new) in [
        (None, None),
        (Some("rancher.io/local-path"), Some("engenho.io/local-path")),
    ] {
        let world = World::new("other");
        if let Some(volume) = &mut world.source.lock().volume {
            volume["metadata"]["annotations"][key] = json!(old);
            let owned = json!({"f:spec": {"f:capacity": {}, "f:persistentVolumeReclaimPolicy": {}}});
            volume["metadata"]["managedFields"] = json!([{"fieldsV1": owned}]);
        }
        world.import("").await.unwrap();
        let metadata = world.target.lock().volume.as_ref().unwrap()["metadata"].clone();
        assert_eq!(metadata["annotations"][key].as_str(), new);
        assert_eq!(
            metadata["managedFields"][0]["fieldsV1"],
            json!({"f:spec": {"f:capacity": {}}})
        );
    }
}
