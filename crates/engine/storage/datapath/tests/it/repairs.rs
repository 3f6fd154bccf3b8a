//! Repairs from other nodes for scrubs, clones and exports, and the suspension of kept volumes.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use engenho_datapath::VolumeOptions;
use engenho_replication::Seed;

use crate::cluster::{Cluster, MIB, block_on};
use crate::workload::{assert_holds, pattern, write};

const NODES: [&str; 2] = ["a", "b"];

fn configure(cluster: &Cluster, is_kept: bool) {
    let options = VolumeOptions {
        allows_layers: true,
        is_kept,
        ..VolumeOptions::default()
    };
    for node in NODES {
        block_on(cluster.nodes[node].client.configure("v", options)).unwrap();
    }
}

/// Starts a cluster with the detached volume `v`. Its snapshot `s` has the first MiB alone, and shares the second.
fn with_snapshot() -> Option<Cluster> {
    let mut cluster = Cluster::new(&NODES)?;
    let device = cluster.create("v", &NODES);
    configure(&cluster, false);
    (0..2).for_each(|region| write(&device, region, 1).unwrap());
    cluster.wish("v").snapshots.insert("s".into());
    cluster.until("the snapshot", |cluster| {
        let snapshot = cluster.record("v").snapshots.get("s");
        snapshot.is_some_and(|snapshot| snapshot.holders.len() == 2)
    });
    write(&device, 0, 2).unwrap();
    cluster.close("v", "a");
    cluster.wish("v").attached = None;
    cluster.until("the detachment", |cluster| !cluster.record("v").attached);
    Some(cluster)
}

fn layer(cluster: &Cluster, node: &str) -> PathBuf {
    cluster.nodes[node].config.store.join("v/replica/layers/1/image")
}

fn rot(path: &Path, offset: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(b"rot", offset).unwrap();
}

fn clone_on_a(cluster: &mut Cluster, name: &'static str) {
    let wish = cluster.wish(name);
    wish.size_bytes = 32 * MIB;
    wish.replicas = 1;
    wish.preferred = Some("a".into());
    wish.seed_holders.insert("a".into());
    wish.seed = Some(Seed {
        volume: "v".into(),
        snapshot: "s".into(),
    });
}

#[test]
fn every_reader_repairs_copies_that_each_have_another_bad_block() {
    let Some(mut cluster) = with_snapshot() else { return };
    let layers = NODES.map(|node| layer(&cluster, node));
    let images = NODES.map(|node| cluster.image("v", node).unwrap());
    let rot_each = |paths: &[PathBuf; 2], offset: u64| {
        rot(&paths[0], offset);
        rot(&paths[1], offset + 8192);
    };

    rot_each(&layers, 0);
    rot_each(&images, 0);
    cluster.wish("v").scrub = 1;
    cluster.wish("v").snapshot_scrub = 1;
    cluster.until("the scrub", |cluster| {
        let record = cluster.record("v");
        record.scrubbed.is_some() && record.snapshot_scrub.as_ref().is_some_and(|it| it.pending.is_empty())
    });
    let record = cluster.record("v");
    assert_eq!(record.scrubbed.as_ref().unwrap().unrepaired, 0);
    for (index, node) in NODES.into_iter().enumerate() {
        let verdict = &record.snapshot_scrub.as_ref().unwrap().verdicts[node];
        assert_eq!((verdict.repaired, verdict.damaged.len()), (1, 0));
        assert!(fs::read(&layers[index]).unwrap()[..1 << 20] == pattern(1, MIB));
        assert!(fs::read(&images[index]).unwrap()[..1 << 20] == pattern(2, MIB));
    }

    rot_each(&images, 0);
    let client = cluster.nodes["b"].client.clone();
    block_on(client.take_export("v", "backup")).unwrap();
    let export = || block_on(client.export("v", "backup")).unwrap();
    cluster.until("the export", |_| export().is_some());
    assert!(fs::read(export().unwrap()).unwrap()[..1 << 20] == pattern(2, MIB));

    rot_each(&layers, 0);
    rot_each(&images, MIB);
    clone_on_a(&mut cluster, "clone");
    let clone = cluster.attach("clone", "a");
    (0..2).for_each(|region| assert_holds(&clone, region, 1));

    layers.iter().for_each(|layer| rot(layer, 20_000));
    clone_on_a(&mut cluster, "refused");
    cluster.until("the refusal", |cluster| {
        let report = cluster.volumes["refused"].reports.get("a");
        report.is_some_and(|report| report.damaged)
    });
    assert_eq!(cluster.image("refused", "a"), None);
}

/// Returns whether a node has no thread, link or open file for any volume.
fn is_suspended(cluster: &Cluster, node: &str) -> bool {
    let node = &cluster.nodes[node];
    let process = PathBuf::from(format!("/proc/{}", node.info().pid));
    let connections = fs::read_to_string(process.join("net/tcp")).unwrap();
    let rows = connections.lines().map(|row| Vec::from_iter(row.split_whitespace()));
    let established = rows.filter(|row| row[3] == "01");
    let links = Vec::from_iter(established.map(|row| PathBuf::from(format!("socket:[{}]", row[9]))));
    let descriptors = fs::read_dir(process.join("fd")).unwrap().flatten();
    let mut files = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok());
    let of_volume = ["volume replica", "volume dialler", "link reader", "link writer"];
    !files.any(|file| file.starts_with(&node.config.store) || links.contains(&file))
        && !node.threads().iter().any(|name| of_volume.contains(&name.as_str()))
}

#[test]
fn kept_volume_holds_no_thread_or_file_until_it_is_needed() {
    let Some(mut cluster) = with_snapshot() else { return };
    let suspend = |cluster: &mut Cluster| {
        cluster.until("the suspension", |cluster| {
            NODES.iter().all(|node| is_suspended(cluster, node))
        });
    };
    assert!(!is_suspended(&cluster, "a"));
    configure(&cluster, true);
    cluster.kill("a");
    cluster.start("a");
    suspend(&mut cluster);
    assert!(cluster.record("v").in_sync().eq(NODES));

    rot(&layer(&cluster, "a"), 0);
    cluster.wish("v").snapshot_scrub = 1;
    cluster.until("the scrub", |cluster| {
        let scrub = cluster.record("v").snapshot_scrub.as_ref();
        scrub.is_some_and(|scrub| scrub.pending.is_empty() && scrub.verdicts["a"].repaired == 1)
    });
    suspend(&mut cluster);

    configure(&cluster, false);
    let device = cluster.attach("v", "b");
    assert_holds(&device, 0, 2);
    write(&device, 0, 3).unwrap();
    assert!(cluster.is_identical("v"));
}

#[test]
fn rebuilt_replica_fetches_the_snapshot_which_then_outlives_both_first_holders() {
    let Some(mut cluster) = with_snapshot() else { return };
    cluster.facts.guarded = true;
    cluster.start("c");
    cluster.facts.nodes.get_mut("b").unwrap().evacuate = true;
    cluster.until_in_sync("v", &["a", "c"]);
    let options = VolumeOptions {
        allows_layers: true,
        ..VolumeOptions::default()
    };
    block_on(cluster.nodes["c"].client.configure("v", options)).unwrap();
    cluster.until("the further copy", |cluster| {
        cluster.record("v").snapshots["s"].holders.contains("c")
    });
    NODES.into_iter().for_each(|node| cluster.kill(node));

    clone_on_a(&mut cluster, "clone");
    let wish = cluster.wish("clone");
    wish.preferred = Some("c".into());
    wish.seed_holders = ["c".into()].into();
    let clone = cluster.attach("clone", "c");
    (0..2).for_each(|region| assert_holds(&clone, region, 1));
}
