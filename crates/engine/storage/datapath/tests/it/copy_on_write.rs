//! Layers and views under real devices, and the planned stop of a replica.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use engenho_blockdev::LoopFile;
use engenho_datapath::VolumeOptions;
use engenho_replication::{Decision, ReplicaState, Seed};

use crate::cluster::{Cluster, MIB, block_on, run};
use crate::workload::{assert_holds, pattern, write};

pub(crate) fn allow_layers(cluster: &Cluster, volume: &str) {
    let mut options = VolumeOptions::default();
    (options.allows_layers, options.has_file_system) = (true, true);
    for node in cluster.record(volume).in_sync() {
        block_on(cluster.nodes[node].client.configure(volume, options)).unwrap();
    }
}

#[test]
fn view_of_a_mounted_file_system_has_its_moment_and_a_repaired_block() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    allow_layers(&cluster, "v");
    run("mkfs.ext4 -q -b 4096", &[&device]);
    let live = cluster.mount("mount", &device, "live");
    let save = |name: &str, data: &[u8]| {
        fs::write(live.join(name), data).unwrap();
        run("sync -f", &[&live]);
    };
    let cold = b"cold-row".repeat(1 << 16);
    save("cold", &cold);
    save("hot", &pattern(1, MIB));
    for node in ["a", "b"] {
        let image = cluster.image("v", node).unwrap();
        let found = fs::read(&image).unwrap().chunks(8).rposition(|row| row == b"cold-row");
        let image = File::options().write(true).open(image).unwrap();
        image.write_all_at(b"X", found.unwrap() as u64 * 8).unwrap();

        save("hot", &pattern(1, MIB));
        let client = cluster.nodes[node].client.clone();
        block_on(client.take_view("v", "backup")).unwrap();
        save("hot", &pattern(2, MIB));
        let view = block_on(client.export("v", "backup")).unwrap().unwrap();
        let view = LoopFile::attach(&File::options().read(true).write(true).open(view).unwrap()).unwrap();
        let mounted = cluster.mount("mount -o ro", view.path(), "view");
        assert!(fs::read(mounted.join("hot")).unwrap() == pattern(1, MIB));
        assert!(fs::read(mounted.join("cold")).unwrap() == cold);
        assert!(cluster.status("v", node).statistics.checksum_errors > 0);
        run("umount", &[&mounted]);
        drop(view);
        block_on(client.drop_export("v", "backup")).unwrap();
        assert!(block_on(client.export("v", "backup")).is_err());
    }
    run("umount", &[&live]);
}

#[test]
fn stopped_replica_is_dropped_and_its_interrupted_resync_can_be_undone() {
    let Some(mut cluster) = Cluster::new(&["a", "b"]) else {
        return;
    };
    let device = cluster.create("v", &["a", "b"]);
    allow_layers(&cluster, "v");
    (0..32).for_each(|region| write(&device, region, 1).unwrap());
    cluster.wish("v").snapshots.insert("s".into());
    cluster.until("the snapshot", |cluster| {
        let snapshot = cluster.record("v").snapshots.get("s");
        snapshot.is_some_and(|snapshot| snapshot.holders.len() == 2)
    });
    write(&device, 0, 2).unwrap();

    // The planner learns of the stop, although the primary never waits for the replica.
    block_on(cluster.nodes["b"].client.stop()).unwrap();
    let primary = cluster.status("v", "a").report.unwrap().primary.unwrap();
    assert!(primary.faults.contains_key("b"));
    cluster.facts.nodes.get_mut("b").unwrap().alive = false;
    cluster.until_in_sync("v", &["a"]);
    (0..32).for_each(|region| write(&device, region, 3).unwrap());

    // Without a readable source for the last region, the resync cannot end.
    let source = File::options().write(true).open(cluster.image("v", "a").unwrap());
    source.unwrap().write_all_at(b"rot", 31 * MIB).unwrap();
    cluster.start("b");
    let target = cluster.image("v", "b").unwrap();
    let is_copied = |image: &Path| fs::read(image).unwrap()[30 << 20..31 << 20] == pattern(3, MIB);
    cluster.until("most of the resync", |_| is_copied(&target));
    assert_eq!(cluster.record("v").state_of("b"), Some(ReplicaState::Syncing));
    cluster.kill("a");

    cluster.wish("v").attached = Some("b".into());
    cluster.until("the move", |cluster| {
        let volume = &cluster.volumes["v"];
        volume.record.is_primary("b") && volume.reports["b"].revision == volume.record.revision
    });
    let (node, epoch) = ("b".into(), cluster.record("v").epoch);
    cluster.wish("v").decision = Some(Decision { node, epoch });
    let device = cluster.attach("v", "b");
    assert_holds(&device, 0, 2);
    (1..32).for_each(|region| assert_holds(&device, region, 1));

    let (volume, snapshot) = ("v".into(), "s".into());
    cluster.wish("clone").seed = Some(Seed { volume, snapshot });
    cluster.wish("clone").seed_holders.insert("b".into());
    assert_holds(&cluster.create("clone", &["b"]), 0, 1);
}
