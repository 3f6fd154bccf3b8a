//! Crashes, lost nodes, failover, full disks and restores.

use std::fs;
use std::path::Path;

use engenho_datapath::Refusal;
use nix::sys::signal::Signal::SIGKILL;

use crate::cluster::{Cluster, MIB, PROGRAM, await_exit, block_on, run, signal};
use crate::workload::{Writer, assert_holds, read, write};

/// Checks the writer's commits and the file system.
fn verify(cluster: &mut Cluster, device: &Path, committed: u64) {
    let dir = cluster.mount("mount -t ext4", device, "verified");
    Writer::verify(&dir, committed);
    run("umount", &[&dir]);
    run("e2fsck -fn", &[device]);
}

#[test]
fn io_survives_crashes_and_upgrades_without_a_control_plane() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    run("mkfs.ext4 -q", &[&device]);
    let dir = cluster.mount("mount -t ext4", &device, "mount");
    let writer = Writer::start(&dir);
    for (node, process) in [("a", 1), ("b", 1), ("a", 1), ("a", 0), ("b", 0), ("a", 1)] {
        writer.await_progress();
        let pid = cluster.nodes[node].pids()[process];
        signal(pid, SIGKILL);
        await_exit(pid);
    }
    let upgraded = cluster.dir.path().join("upgraded");
    run("cp", &[Path::new(PROGRAM), &upgraded]);
    for node in cluster.nodes.values_mut() {
        writer.await_progress();
        let before = node.info();
        node.client = node.client.clone().with_program(&upgraded);
        let after = node.info();
        assert_ne!(before.binary, after.binary);
        assert_eq!((before.key, before.port), (after.key, after.port));
    }
    writer.await_progress();
    let (committed, result) = writer.finish();
    result.unwrap();
    let refused = block_on(cluster.nodes["a"].client.close_device("v")).unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::Busy));
    run("umount", &[&dir]);
    verify(&mut cluster, &device, committed);
    cluster.until("equal images", |cluster| cluster.is_identical("v"));
}

#[test]
fn failover_under_io_keeps_every_commit() {
    let Some(mut cluster) = Cluster::new(&["a", "b", "c"]) else {
        return;
    };
    let mut device = cluster.create("v", &["a", "b", "c"]);
    run("mkfs.ext4 -q", &[&device]);
    for (old, new) in [("a", "b"), ("b", "a")] {
        let dir = cluster.mount("mount -t ext4", &device, "mount");
        let writer = Writer::start(&dir);
        writer.await_progress();
        cluster.kill(old);
        let (committed, _) = writer.finish();
        device = cluster.attach("v", new);
        verify(&mut cluster, &device, committed);

        cluster.start(old);
        assert!(cluster.status("v", old).device.unwrap().failed);
        run("umount", &[&dir]);
        cluster.close("v", old);
        cluster.until_in_sync("v", &["a", "b", "c"]);
        assert!(cluster.is_identical("v"));
    }
}

#[test]
fn returning_old_primary_acknowledges_nothing() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let old = cluster.create("v", &["a", "b"]);
    write(&old, 0, 1).unwrap();
    write(&old, 9, 2).unwrap();
    cluster.freeze("a");
    let new = cluster.attach("v", "b");
    assert_holds(&new, 0, 1);
    write(&new, 0, 3).unwrap();

    // The old primary gets a write before it gets the new record.
    let path = old.clone();
    let stale = std::thread::spawn(move || write(&path, 9, 4));
    cluster.start("a");
    cluster.facts.nodes.get_mut("a").unwrap().alive = false;
    cluster.until("the refusal", |cluster| cluster.status("v", "a").problem.is_some());
    cluster.start("a");
    cluster.during(|| stale.join().unwrap()).unwrap_err();
    cluster.until_in_sync("v", &["a", "b"]);
    assert!(cluster.is_identical("v"));

    cluster.close("v", "b");
    assert_eq!(cluster.attach("v", "a"), old);
    assert!(cluster.status("v", "a").device.unwrap().failed);
    read(&old, 0).unwrap_err();
    cluster.close("v", "a");
    let fresh = cluster.attach("v", "a");
    assert_holds(&fresh, 0, 3);
    assert_holds(&fresh, 9, 2);
}

#[test]
fn returning_replica_copies_only_changes_and_a_lost_one_is_rebuilt() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    (0..12).for_each(|mib| write(&device, mib, mib).unwrap());
    cluster.kill("b");
    cluster.during(move || write(&device, 3, 100)).unwrap();
    assert!(cluster.record("v").is_last_copy("a"));
    cluster.start("b");
    cluster.until_in_sync("v", &["a", "b"]);
    assert!(cluster.is_identical("v"));
    let copied = cluster.status("v", "b").statistics.received_bytes;
    assert!((MIB..6 * MIB).contains(&copied), "{copied}");

    cluster.kill("b");
    cluster.facts.nodes.remove("b");
    cluster.start("c");
    cluster.until_in_sync("v", &["a", "c"]);
    assert!(cluster.is_identical("v"));
}

#[test]
fn silent_peer_stalls_only_its_own_volume() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let (shared, local) = (cluster.create("v", &["a", "b"]), cluster.create("w", &["a"]));
    cluster.freeze("b");
    let stalled = std::thread::spawn(move || write(&shared, 0, 1));
    (0..8).for_each(|mib| write(&local, mib, mib).unwrap());
    assert!(!stalled.is_finished(), "a flush returned without an in-sync replica");
    cluster.during(|| stalled.join().unwrap()).unwrap();
    assert!(cluster.record("v").is_last_copy("a"));
}

#[test]
fn full_disk_fails_writes_and_keeps_data() {
    let Some(mut cluster) = Cluster::new(&[]) else { return };
    let disk = cluster.mount("mount -t tmpfs -o size=16m", Path::new("tmpfs"), "a");
    cluster.start("a");
    let device = cluster.create("v", &["a"]);
    write(&device, 0, 1).unwrap();
    let fill = || fs::write(disk.join("filler"), vec![1; 16 << 20]).unwrap_err();
    fill();
    let path = device.clone();
    cluster.during(move || write(&path, 20, 2)).unwrap_err();
    assert!(cluster.status("v", "a").statistics.no_space_errors > 0);

    let pid = cluster.nodes["a"].info().pid;
    signal(pid, SIGKILL);
    await_exit(pid);
    let path = device.clone();
    cluster.during(move || assert_holds(&path, 0, 1));
    fs::remove_file(disk.join("filler")).unwrap();
    write(&device, 20, 2).unwrap();
    assert_holds(&device, 20, 2);

    fill();
    cluster.close("v", "a");
    cluster.wish("v").attached = None;
    cluster.wish("v").deleted = true;
    cluster.until("the deletion", |cluster| cluster.record("v").is_deleted());
}

#[test]
fn replica_on_a_full_disk_is_dropped_and_returns() {
    let Some(mut cluster) = Cluster::new(&["a"]) else {
        return;
    };
    let disk = cluster.mount("mount -t tmpfs -o size=16m", Path::new("tmpfs"), "b");
    cluster.start("b");
    let device = cluster.create("v", &["a", "b"]);
    fs::write(disk.join("filler"), vec![1; 16 << 20]).unwrap_err();
    cluster.during(move || write(&device, 20, 2)).unwrap();
    assert!(cluster.record("v").is_last_copy("a"));
    fs::remove_file(disk.join("filler")).unwrap();
    cluster.until_in_sync("v", &["a", "b"]);
    assert!(cluster.is_identical("v"));
}

#[test]
fn restored_record_does_not_bring_back_stale_data() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    write(&cluster.create("v", &["a", "b"]), 0, 1).unwrap();
    let saved = cluster.volumes.clone();
    cluster.kill("a");
    write(&cluster.attach("v", "b"), 0, 2).unwrap();
    cluster.close("v", "b");

    cluster.volumes = saved;
    cluster.facts.incarnation = "second".into();
    cluster.start("a");
    cluster.close("v", "a");
    assert_holds(&cluster.attach("v", "a"), 0, 2);
    cluster.until_in_sync("v", &["a", "b"]);
    assert!(cluster.is_identical("v"));
}
