//! Power cuts: dm-flakey drops what a node has not synced, and the node returns with a new boot id.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use engenho_blockdev::LoopFile;
use nix::mount::{MntFlags, umount2};

use crate::cluster::{Cluster, MIB, run};
use crate::workload::{Writer, assert_holds, pattern, write, write_unflushed};

const DISK_BYTES: u64 = 256 * MIB;
const VOLUMES: [&str; 2] = ["files", "raw"];

/// The ext4 that holds all of a node's files.
struct Disk {
    name: PathBuf,
    root: PathBuf,
    medium: LoopFile,
}

impl Disk {
    fn new(cluster: &Cluster, node: &str) -> Self {
        let file = tempfile::tempfile().unwrap();
        file.set_len(DISK_BYTES).unwrap();
        let disk = Self {
            name: format!("engenho-test-{}", fastrand::u64(..)).into(),
            root: cluster.dir.path().join(node),
            medium: LoopFile::attach(&file).unwrap(),
        };
        run("mkfs.ext4 -q -b4096", &[disk.medium.path()]);
        run("dmsetup create --notable", &[&disk.name]);
        fs::create_dir(&disk.root).unwrap();
        disk.mount();
        disk
    }

    /// Replaces the table without syncing the file system.
    fn load(&self, target: &str, options: &str) {
        let table = format!(
            "0 {} {target} {} 0 {options}",
            DISK_BYTES / 512,
            self.medium.path().display()
        );
        run("dmsetup load --table", &[Path::new(&table), &self.name]);
        run("dmsetup resume --nolockfs", &[&self.name]);
    }

    fn mount(&self) {
        self.load("linear", "");
        run(
            "mount -t ext4",
            &[&Path::new("/dev/mapper").join(&self.name), &self.root],
        );
    }

    fn lose_unsynced_writes(&self) {
        self.load("flakey", "0 1 1 drop_writes");
        run("umount", &[&self.root]);
        self.mount();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = umount2(&self.root, MntFlags::MNT_DETACH);
        run("dmsetup remove --deferred", &[&self.name]);
    }
}

/// Starts a node with a new boot id. Running nodes keep the one that they have read.
fn boot(cluster: &mut Cluster, node: &'static str) {
    let id = cluster.dir.path().join("boot-id");
    fs::write(&id, fs::read("/proc/sys/kernel/random/uuid").unwrap()).unwrap();
    run("mount --bind", &[&id, Path::new("/proc/sys/kernel/random/boot_id")]);
    cluster.start(node);
}

fn first_mib(image: &Path) -> Vec<u8> {
    let mut data = vec![0; MIB as usize];
    File::open(image).unwrap().read_exact_at(&mut data, 0).unwrap();
    data
}

fn assert_scrub_finds_nothing(cluster: &mut Cluster, volume: &'static str, nodes: &[&str]) {
    cluster.until_in_sync(volume, nodes);
    cluster.wish(volume).scrub += 1;
    let scrub = cluster.wish(volume).scrub;
    let verdict = |cluster: &Cluster| {
        cluster
            .record(volume)
            .scrubbed
            .clone()
            .filter(|verdict| verdict.scrub == scrub)
    };
    cluster.until("the scrub", |cluster| verdict(cluster).is_some());
    let verdict = verdict(cluster).unwrap();
    assert!(
        verdict.repaired.is_empty() && verdict.unrepaired == 0,
        "{volume}: {verdict:?}"
    );
    for node in nodes {
        assert_eq!(cluster.status(volume, node).statistics.checksum_errors, 0);
    }
    assert!(nodes.len() == 1 || cluster.is_identical(volume));
}

/// One power cut under load.
struct Cut {
    nodes: &'static [&'static str],
    /// The file of each replica that the kernel happens to write back before the cut.
    written_back: Option<&'static str>,
    /// The node whose copy is checked, before any other returns. It is the next primary.
    survivor: &'static str,
}

fn cut(nodes: &'static [&'static str], written_back: Option<&'static str>, survivor: &'static str) -> Cut {
    Cut {
        nodes,
        written_back,
        survivor,
    }
}

fn survive(nodes: &[&'static str], cuts: &[Cut]) {
    // Declared first, so that the nodes stop before their disks go.
    let mut disks = std::collections::BTreeMap::new();
    let Some(mut cluster) = Cluster::new(&[]) else { return };
    for node in nodes {
        disks.insert(node, Disk::new(&cluster, node));
        boot(&mut cluster, node);
    }
    let [mut files, mut raw] = VOLUMES.map(|volume| cluster.create(volume, nodes));
    run("mkfs.ext4 -q -b4096 -Enodiscard", &[&files]);
    let (mut primary, mut has_lost_writes) = (nodes[0], false);

    for (round, cut) in (1..).zip(cuts) {
        let root = cluster.mount("mount -t ext4", &files, "mount");
        let dir = root.join(round.to_string());
        fs::create_dir(&dir).unwrap();
        let writer = Writer::start(&dir);
        writer.await_progress();
        write(&raw, round, round).unwrap();
        write_unflushed(&raw, 0, round).unwrap();

        cut.nodes.iter().for_each(|node| cluster.kill(node));
        for node in cut.nodes {
            let images = VOLUMES.map(|volume| cluster.image(volume, node).unwrap());
            for path in images
                .iter()
                .filter_map(|image| Some(image.with_file_name(cut.written_back?)))
            {
                File::open(path).unwrap().sync_all().unwrap();
            }
            assert!(first_mib(&images[1]) == pattern(round, MIB));
            disks[node].lose_unsynced_writes();
            has_lost_writes |= first_mib(&images[1]) != pattern(round, MIB);
        }

        let committed = if cut.nodes.contains(&primary) {
            let committed = writer.join().0;
            run("umount", &[&root]);
            engenho_blockdev::release_orphans(&cluster.nodes[primary].run_dir).unwrap();
            if cut.nodes.contains(&cut.survivor) {
                boot(&mut cluster, cut.survivor);
            }
            primary = cut.survivor;
            [files, raw] = VOLUMES.map(|volume| cluster.attach(volume, primary));
            committed
        } else {
            // The secondary returns while it still counts as in sync, and must get the lost writes again.
            cut.nodes.iter().for_each(|node| boot(&mut cluster, node));
            let raw = raw.clone();
            cluster.during(move || {
                writer.await_progress();
                assert_holds(&raw, 0, round);
                let (committed, outcome) = writer.finish();
                outcome.unwrap();
                run("umount", &[&root]);
                committed
            })
        };

        // Mounting replays the journal.
        let root = cluster.mount("mount -t ext4", &files, "mount");
        Writer::verify(&dir, committed);
        run("umount", &[&root]);
        run("e2fsck -fn", &[&files]);
        (1..=round).for_each(|round| assert_holds(&raw, round, round));
        for node in nodes {
            if !cluster.facts.nodes[*node].alive {
                boot(&mut cluster, node);
            }
        }
        for volume in VOLUMES {
            assert_scrub_finds_nothing(&mut cluster, volume, nodes);
        }
        println!("cut {round}: {committed} commits are intact");
    }
    assert!(has_lost_writes, "no power cut lost a write");
}

#[test]
#[ignore = "needs dm-flakey; `.ci/extended vm` runs it"]
fn one_replica_keeps_flushed_writes() {
    survive(
        &["a"],
        &[None, Some("image"), Some("checksums")].map(|file| cut(&["a"], file, "a")),
    );
}

#[test]
#[ignore = "needs dm-flakey; `.ci/extended vm` runs it"]
fn two_replicas_keep_flushed_writes() {
    let cuts = [
        cut(&["b", "a"], None, "b"),
        cut(&["a"], None, "b"),
        cut(&["b"], Some("image"), "a"),
        cut(&["a", "b"], Some("checksums"), "a"),
    ];
    survive(&["a", "b"], &cuts);
}
