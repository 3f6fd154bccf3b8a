//! Growth, snapshots, clones, exports and scrubs.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use engenho_datapath::Refusal;
use engenho_replication::{Seed, SnapshotState};

use crate::cluster::{Cluster, MIB, block_on, run};
use crate::workload::{assert_holds, pattern, read, write};

#[test]
fn device_without_a_local_replica_grows_and_discards() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    write(&cluster.create("v", &["a", "b"]), 31, 1).unwrap();
    cluster.close("v", "a");
    cluster.start("c");
    cluster.facts.nodes.get_mut("c").unwrap().eligible = false;
    let device = cluster.attach("v", "c");
    write(&device, 40, 2).unwrap_err();
    cluster.wish("v").size_bytes = 48 * MIB;
    cluster.until("the growth", |cluster| {
        cluster.status("v", "c").device.unwrap().size_bytes == 48 * MIB
    });
    write(&device, 40, 2).unwrap();
    assert_holds(&device, 31, 1);
    run("blkdiscard --length 32M", &[&device]);
    assert!(read(&device, 31).unwrap() == vec![0; MIB as usize]);
    assert_holds(&device, 40, 2);
    assert!(cluster.is_identical("v"));
    let refused = block_on(cluster.nodes["c"].client.take_export("v", "backup")).unwrap_err();
    assert_eq!(refused.refusal(), Some(Refusal::NotReady));
}

#[test]
fn snapshot_outlives_its_volume_and_seeds_a_clone() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    write(&device, 5, 1).unwrap();
    cluster.wish("v").snapshots.insert("s".into());
    cluster.until("the snapshot", |cluster| {
        cluster
            .record("v")
            .snapshots
            .get("s")
            .is_some_and(|snapshot| snapshot.state == SnapshotState::Ready)
    });
    write(&device, 5, 2).unwrap();
    cluster.close("v", "a");
    cluster.wish("v").attached = None;
    cluster.wish("v").deleted = true;
    cluster.until("the deletion", |cluster| cluster.record("v").replicas.is_empty());
    assert_eq!((cluster.image("v", "a"), cluster.image("v", "b")), (None, None));

    cluster.wish("clone").seed = Some(Seed {
        volume: "v".into(),
        snapshot: "s".into(),
    });
    cluster.wish("clone").seed_holders = cluster.record("v").snapshots["s"].holders.clone();
    let clone = cluster.create("clone", &["a", "b"]);
    cluster.wish("v").snapshots.clear();
    cluster.until("the snapshot's deletion", |cluster| cluster.record("v").is_deleted());
    assert_holds(&clone, 5, 1);
    assert!(cluster.is_identical("clone"));
}

#[test]
fn export_of_a_secondary_keeps_its_point_in_time() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    write(&device, 31, 1).unwrap();
    let client = cluster.nodes["b"].client.clone();
    block_on(client.take_export("v", "backup")).unwrap();
    write(&device, 31, 2).unwrap();
    let export = || block_on(client.export("v", "backup")).unwrap();
    cluster.until("the export", |_| export().is_some());
    let path = export().unwrap();
    assert!(fs::read(&path).unwrap()[31 << 20..] == pattern(1, MIB));
    block_on(client.drop_export("v", "backup")).unwrap();
    assert!(!path.exists());
}

#[test]
fn scrub_names_and_repairs_the_corrupt_copy() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    write(&device, 2, 1).unwrap();
    let corrupt = |cluster: &Cluster, node| {
        let image = File::options()
            .write(true)
            .open(cluster.image("v", node).unwrap())
            .unwrap();
        image.write_all_at(b"rot", 2 * MIB + 5000).unwrap();
        image.sync_all().unwrap();
    };
    corrupt(&cluster, "b");
    cluster.wish("v").scrub = 1;
    cluster.until("the scrub", |cluster| {
        cluster
            .record("v")
            .scrubbed
            .as_ref()
            .is_some_and(|verdict| verdict.scrub == 1)
    });
    let verdict = cluster.record("v").scrubbed.clone().unwrap();
    assert_eq!((verdict.repaired, verdict.unrepaired), ([("b".into(), 1)].into(), 0));
    assert!(cluster.is_identical("v"));

    corrupt(&cluster, "a");
    cluster.during(move || assert_holds(&device, 2, 1));
    assert!(cluster.status("v", "a").statistics.checksum_errors > 0);
}
