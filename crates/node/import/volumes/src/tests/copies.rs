//! Copies and moves.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::tree::{self, LARGE_BYTES, is_skipped, sh};
use super::*;
use crate::copy::{Meter, Shell, tar};

/// Returns the flags for an ssh that runs its command here, with `bin` first in its `PATH`.
fn ssh(world: &World) -> String {
    let dir = world.dir.path();
    let script = "#!/bin/sh\nwhile [ $1 != old ]; do shift; done; shift; PATH=${0%/*}/bin:$PATH exec sh -c \"$*\"\n";
    fs::write(dir.join("script"), script).unwrap();
    // A file that this process has written can be busy while another test forks.
    sh(dir, "install script ssh");
    format!("--volumes-from old=ssh:old --ssh-command {}/ssh", dir.display())
}

#[track_caller]
fn assert_fails(outcome: &Outcome, reason: &str) {
    assert!(outcome.is_failure && outcome.message.contains(reason), "{outcome}");
}

#[tokio::test]
async fn copy_appears_after_the_last_pass_which_sends_only_changes() {
    if is_skipped() {
        return;
    }
    for over_ssh in [false, true] {
        let world = World::new("other");
        let flags = if over_ssh {
            ssh(&world)
        } else {
            "--volumes-from /".into()
        };
        tree::fill(&world.data);
        world.import("").await.unwrap();
        let first = world.transfer(Stage::Early, &flags).await;
        assert!(!first.is_failure && first.copied_bytes > LARGE_BYTES, "{first}");
        assert!(!world.destination().exists() && !world.may_finish().await);
        let needs_original = async || {
            crate::needed_directories(&world.member)
                .await
                .unwrap()
                .contains(&world.data)
        };
        assert!(needs_original().await);
        tree::change(&world.data);
        world.import("").await.unwrap();
        let last = world.transfer(Stage::Last, if over_ssh { &flags } else { "" }).await;
        assert!(last.is_ready && last.copied_bytes < LARGE_BYTES, "{last}");
        tree::assert_equal(&world.data, &world.destination());
        assert!(world.may_finish().await && !needs_original().await);
    }
}

#[tokio::test]
async fn tar_copies_only_changes_repairs_damage_and_notices_a_writer() {
    if is_skipped() {
        return;
    }
    let world = World::new("other");
    let (source, copy, mut newest) = (Shell::local(&world.data), world.destination(), None);
    let mut run = async |progress: crate::Progress<'_>| {
        let mut meter = Meter::new(String::new(), progress);
        let change = Box::pin(tar::copy(&source, world.root.path(), &copy, &mut newest, &mut meter)).await;
        (change.unwrap(), meter.copied_bytes >= LARGE_BYTES)
    };
    fs::create_dir(&copy).unwrap();
    tree::fill(&world.data);
    assert_eq!(run(&|_| {}).await, (None, true));
    tree::assert_equal(&world.data, &copy);
    tree::change(&world.data);
    assert_eq!(run(&|_| {}).await, (None, false));
    tree::assert_equal(&world.data, &copy);
    sh(&copy, "touch -r rows ../time; printf bad >rows; touch -r ../time rows");
    assert_eq!(run(&|_| {}).await, (None, false));
    tree::assert_equal(&world.data, &copy);
    assert_eq!(
        run(&|_| sh(&world.data, "echo >>rows")).await.0.unwrap(),
        "./rows changed"
    );
}

#[tokio::test]
async fn source_that_is_being_written_withdraws_the_copy() {
    if is_skipped() {
        return;
    }
    let world = World::new("m1");
    world.import("--copy-volumes").await.unwrap();
    assert!(world.transfer(Stage::Last, "").await.is_ready);
    let outcomes = crate::transfer(&world.member, &pass(Stage::Last, ""), &|_| {
        sh(&world.data, "echo >>rows")
    })
    .await;
    assert_fails(&outcomes.unwrap()[0], "still being written (rows changed)");
    assert!(!world.destination().exists() && !world.may_finish().await);
    assert!(world.transfer(Stage::Finished, "").await.is_ready);
}

#[tokio::test]
async fn existing_data_survives_every_mistake() {
    if is_skipped() {
        return;
    }
    let world = World::new("m1");
    world.import("--copy-volumes").await.unwrap();
    assert!(world.transfer(Stage::Last, "").await.is_ready);
    fs::write(world.data.join("rows"), "other").unwrap();
    let dir = world.dir.path();
    sh(
        dir,
        "mkdir empty bin; echo 'echo 999999999999999' >bin/du; chmod +x bin/du",
    );
    let from = |path: &Path| format!("--volumes-from shop/db={}", path.display());
    for (flags, reason) in [
        (from(&dir.join("empty")), "is empty"),
        (from(&dir.join("absent")), "failed to read"),
        (from(world.root.path()), "overlaps"),
        (ssh(&world).replace("old=", "pvc-1="), "free space"),
        ("--volumes-from pvc-1=pod".into(), "--from"),
    ] {
        assert_fails(&world.transfer(Stage::Last, &flags).await, reason);
        assert!(world.may_finish().await);
    }
    assert!(!world.transfer(Stage::Finished, "").await.is_failure);
    world.import("").await.unwrap();
    assert_fails(&world.transfer(Stage::Finished, "").await, "already exists");
    // Another cluster on this machine imports the same source.
    world.target.lock().volume = None;
    world.import("--copy-volumes").await.unwrap();
    assert_fails(&world.transfer(Stage::Last, "").await, "already exists");
    assert_eq!(fs::read(world.destination().join("rows")).unwrap(), b"one");
}

#[tokio::test]
async fn finish_during_a_pass_keeps_the_copy() {
    if is_skipped() {
        return;
    }
    for is_late in [false, true] {
        let mut world = World::new("m1");
        world.import("--copy-volumes").await.unwrap();
        assert!(world.transfer(Stage::Last, "").await.is_ready);
        let rows = world.destination().join("rows");
        fs::write(world.data.join("rows"), "other").unwrap();
        world.member.has_finished = Box::new(move || Box::pin(std::future::ready(Ok(!is_late || !rows.exists()))));
        assert_fails(&world.transfer(Stage::Last, "").await, "finished during this pass");
        assert_eq!(fs::read(world.destination().join("rows")).unwrap(), b"one");
        assert!(world.may_finish().await);
    }
}

#[tokio::test]
async fn move_waits_for_pods_and_resumes() {
    if is_skipped() {
        return;
    }
    for is_same_disk in [true, false] {
        let world = World::new("m1");
        let root = if is_same_disk { &world.dir } else { &world.root }.path();
        world
            .import(&format!("--volume-root {}", root.display()))
            .await
            .unwrap();
        let run = async |stage| world.move_out(stage).await;
        let snapshot = world.target.lock().volume.clone();
        run(Stage::Last).await.unwrap_err();
        world.target.lock().pods.push(pod_on("n1"));
        assert_fails(&run(Stage::Finished).await.unwrap(), "pod db-0");
        world.target.lock().pods.clear();
        world.target.lock().refuses_creates = true;
        assert_fails(&run(Stage::Finished).await.unwrap(), "not replaced");
        world.target.lock().refuses_creates = false;
        assert!(!run(Stage::Finished).await.unwrap().is_failure);
        assert!(world.has_path(&root.join("pvc-1")));
        assert_eq!(fs::read(root.join("pvc-1/rows")).unwrap(), b"one");
        assert!(!world.data.exists());
        assert_eq!(world.data.with_added_extension("moved").exists(), !is_same_disk);
        fs::write(root.join("pvc-1/rows"), "newer").unwrap();
        world.target.lock().volume = snapshot;
        assert!(!run(Stage::Finished).await.unwrap().is_failure && world.has_path(&root.join("pvc-1")));
        assert_eq!(fs::read(root.join("pvc-1/rows")).unwrap(), b"newer");
    }
}

#[tokio::test]
async fn copy_that_a_pod_has_written_survives_a_restored_snapshot() {
    if is_skipped() {
        return;
    }
    for (stage, write) in [
        (Stage::Early, "echo >>rows"),
        (Stage::Last, "echo >>rows"),
        (Stage::Last, "rm rows"),
    ] {
        let world = World::new("m1");
        world.import("--copy-volumes").await.unwrap();
        world.transfer(stage, "").await;
        let snapshot = world.target.lock().volume.clone();
        assert!(world.transfer(Stage::Last, "").await.is_ready);
        sh(&world.destination(), write);
        let written = fs::read(world.destination().join("rows")).ok();
        world.target.lock().volume = snapshot;
        assert_fails(&world.transfer(Stage::Last, "").await, "newer data");
        assert_eq!(fs::read(world.destination().join("rows")).ok(), written);
    }
}

#[tokio::test]
async fn directory_that_fits_two_volumes_must_be_named() {
    if is_skipped() {
        return;
    }
    let world = World::new("other");
    world.import("").await.unwrap();
    let other = json!(world.target.lock().volume).to_string();
    let other = other.replace("/volumes/", "/elsewhere/").replace("\"db\"", "\"web\"");
    let other = other.replace("pvc-1", "pvc-2").replace("pvc-2_", "pvc-1_");
    world.target.lock().other_volume = serde_json::from_str(&other).unwrap();
    sh(world.dir.path(), "cp -a it*/volumes mount");
    let above = format!("--volumes-from {}/mount", world.dir.path().display());
    assert_fails(&world.transfer(Stage::Last, &above).await, "another volume");
    let named = format!("{above} {}/pvc-1_shop_db", above.replace(' ', " shop/db="));
    let outcomes = crate::transfer(&world.member, &pass(Stage::Last, &named), &|_| {})
        .await
        .unwrap();
    assert!(outcomes[0].is_ready);
    assert_fails(&outcomes[1], "another volume");
}

#[tokio::test]
async fn other_member_inherits_the_route_and_reports_an_empty_copy() {
    if is_skipped() {
        return;
    }
    let mut world = World::new("other");
    let flags = ssh(&world);
    sh(&world.data, "rm rows");
    world.import("--volume-node old=n2").await.unwrap();
    world.transfer(Stage::Early, &flags).await;
    let named = Pass {
        only: vec!["shop/db".into()],
        ..pass(Stage::Last, "")
    };
    assert_fails(
        &crate::transfer(&world.member, &named, &|_| {}).await.unwrap()[0],
        "on n2",
    );
    world.member.node = Some("n2".into());
    let last = world
        .transfer(Stage::Last, &flags[flags.find("--ssh").unwrap()..])
        .await;
    assert!(last.is_ready && last.message.contains("is empty"), "{last}");
    world.member.node = Some("n1".into());
    assert!(world.reports("volume-empty").await && world.may_finish().await);
}

#[tokio::test]
async fn volume_root_is_private_and_never_made_in_the_source() {
    if is_skipped() {
        return;
    }
    let world = World::new("m1");
    let (link, root) = (world.dir.path().join("link"), world.root.path().join("new"));
    std::os::unix::fs::symlink(&world.data, &link).unwrap();
    let flags = |root: &Path| format!("--copy-volumes --volume-root {}", root.display());
    world.import(&flags(&link.join("new"))).await.unwrap();
    assert_fails(&world.transfer(Stage::Early, "").await, "overlaps");
    assert!(!world.data.join("new").exists());
    world.import(&flags(&root)).await.unwrap();
    assert!(world.transfer(Stage::Last, "").await.is_ready);
    assert_eq!(root.metadata().unwrap().mode() & 0o007, 0);
}

#[tokio::test]
async fn pass_is_refused_while_an_earlier_rsync_runs() {
    if is_skipped() {
        return;
    }
    let world = World::new("m1");
    world.import("--copy-volumes").await.unwrap();
    world.transfer(Stage::Early, "").await;
    let inherited = fs::File::open(world.root.path().join(".pvc-1.import/lock")).unwrap();
    inherited.lock().unwrap();
    assert_fails(&world.transfer(Stage::Last, "").await, "interrupted pass");
}

/// A file system of 3 MiB.
struct SmallDisk<'a>(&'a Path);

impl<'a> SmallDisk<'a> {
    fn mount(path: &'a Path) -> Option<Self> {
        let mounted = rustix::mount::mount("small", path, "tmpfs", rustix::mount::MountFlags::empty(), c"size=3M");
        mounted.ok().map(|()| Self(path))
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = rustix::mount::unmount(self.0, rustix::mount::UnmountFlags::DETACH);
    }
}

#[tokio::test]
async fn file_that_fits_only_once_is_updated() {
    if is_skipped() {
        return;
    }
    let world = World::new("m1");
    let Some(_disk) = SmallDisk::mount(world.root.path()) else {
        println!("skipped: needs the right to mount");
        return;
    };
    world.import("--copy-volumes").await.unwrap();
    for change in [
        "mkdir a z; head -c 2M /dev/urandom >z/large",
        "echo >>z/large",
        "mv z/large a",
    ] {
        sh(&world.data, change);
        let outcome = world.transfer(Stage::Last, "").await;
        assert!(!outcome.is_failure, "{change}: {outcome}");
    }
}

#[tokio::test]
async fn move_reports_an_unfinished_copy_and_retains_a_released_volume() {
    if is_skipped() {
        return;
    }
    let world = World::new("m1");
    let run = async || world.move_out(Stage::Finished).await.unwrap();
    world.import("--copy-volumes").await.unwrap();
    assert_fails(&run().await, "only the source");
    world.import("--same-machine old=n1").await.unwrap();
    if let Some(volume) = &mut world.target.lock().volume {
        volume["status"]["phase"] = "Failed".into();
        volume["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into();
    }
    assert!(!run().await.is_failure);
    assert_eq!(world.spec()["persistentVolumeReclaimPolicy"], "Retain");
}
