//! Directories that the source could delete.

use std::fs;

use super::tree::is_skipped;
use super::*;
use crate::plan::PROVISIONED_BY;

#[tokio::test]
async fn only_a_directory_that_the_source_could_delete_leaves_its_place() {
    for (folder, provisioner, policy, is_taken) in [
        ("storage", None, "Retain", true),
        ("volumes", Some("rancher.io/local-path"), "Delete", true),
        ("volumes", Some("rancher.io/local-path"), "Retain", false),
        ("volumes", None, "Delete", false),
    ] {
        let world = World::below("m1", folder);
        if let Some(volume) = &mut world.source.lock().volume {
            volume["metadata"]["annotations"][PROVISIONED_BY] = json!(provisioner);
            volume["spec"]["persistentVolumeReclaimPolicy"] = policy.into();
        }
        for _ in 0..2 {
            world.import("").await.unwrap();
            assert_eq!(world.has_path(&world.destination()), is_taken, "{folder} {policy}");
        }
    }
}

#[tokio::test]
async fn directory_that_no_uninstaller_deletes_stays_on_its_disk() {
    for (folder, is_beside) in [("volumes", true), ("storage", false)] {
        let world = World::below("m1", folder);
        if let Some(volume) = &mut world.source.lock().volume {
            volume["metadata"]["annotations"][PROVISIONED_BY] = "rancher.io/local-path".into();
            volume["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
        }
        for _ in 0..2 {
            world.import_with(crate::PlacementFlags::default()).await.unwrap();
            assert_eq!(world.has_path(&world.data.with_file_name("engenho/pvc-1")), is_beside);
        }
    }
}

#[tokio::test]
async fn data_outlives_the_cleanup_of_the_source() {
    if is_skipped() {
        return;
    }
    for is_same_disk in [true, false] {
        let world = World::below("m1", "storage");
        let root = if is_same_disk { &world.dir } else { &world.root }.path();
        let (flags, moved) = (format!("--volume-root {}", root.display()), root.join("pvc-1"));
        if is_same_disk {
            // What an interrupted takeover leaves.
            std::os::unix::fs::symlink(&moved, &moved).unwrap();
        }
        for rows in ["two", "three"] {
            world.import(&flags).await.unwrap();
            assert!(!world.transfer(Stage::Early, "").await.is_ready);
            fs::write(world.data.join("rows"), rows).unwrap();
            assert_eq!(world.may_finish().await, is_same_disk);
            crate::take_over(&world.member).await.unwrap();
            assert_eq!(world.data.is_symlink(), is_same_disk);
            assert!(world.transfer(Stage::Last, "").await.is_ready && world.may_finish().await);
        }
        assert_eq!(world.member.inventory.directories().unwrap(), [moved.as_path()]);
        fs::remove_dir_all(world.data.parent().unwrap()).unwrap();
        assert_eq!(fs::read(moved.join("rows")).unwrap(), b"three");
        assert!(world.has_path(&moved) && world.may_finish().await);
    }
}

#[tokio::test]
async fn takeover_neither_creates_a_missing_directory_nor_replaces_a_destination() {
    if is_skipped() {
        return;
    }
    let world = World::below("m1", "storage");
    let moved = world.dir.path().join("pvc-1");
    let flags = format!("--volume-root {}", world.dir.path().display());
    world.import(&flags).await.unwrap();
    fs::create_dir(&moved).unwrap();
    assert!(!world.may_finish().await && world.transfer(Stage::Last, "").await.is_failure);
    assert!(!world.data.is_symlink());
    fs::remove_dir(&moved).unwrap();
    fs::remove_dir_all(&world.data).unwrap();
    assert!(world.reports("volume-missing").await);
    crate::take_over(&world.member).await.unwrap();
    assert!(world.transfer(Stage::Last, "").await.is_failure && !moved.exists());
}
