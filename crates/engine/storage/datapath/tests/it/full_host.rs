//! A guest's ext4 on a host whose disk fills up.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use crate::cluster::{Cluster, run};
use crate::workload::pattern;

fn content(number: u64) -> Vec<u8> {
    pattern(number, if number.is_multiple_of(2) { 256 << 10 } else { 4096 })
}

/// Writes a file into a new directory, so that the metadata needs new blocks too.
fn commit(root: &Path, number: u64) -> io::Result<()> {
    let directory = root.join(number.to_string());
    fs::create_dir(&directory)?;
    fs::write(directory.join("file"), content(number))?;
    File::open(directory.join("file"))?.sync_all()
}

#[test]
fn ext4_stays_consistent_when_the_host_is_full() {
    for is_filled_by_another in [false, true] {
        let Some(mut cluster) = Cluster::new(&[]) else { return };
        let disk = cluster.mount("mount -t tmpfs -o size=12m", Path::new("tmpfs"), "a");
        cluster.start("a");
        let device = cluster.create("v", &["a"]);
        run("mkfs.ext4 -q -b4096 -Tdefault -Enodiscard", &[&device]);
        let root = cluster.mount("mount -t ext4", &device, "mount");
        (0..10).for_each(|number| commit(&root, number).unwrap());
        if is_filled_by_another {
            fs::write(disk.join("filler"), vec![1; 12 << 20]).unwrap_err();
        }
        let committed: Vec<u64> = cluster.during(move || {
            let committed = (0..10)
                .chain((10..150).filter(|number| commit(&root, *number).is_ok()))
                .collect();
            run("umount", &[&root]);
            committed
        });
        assert!(committed.len() < 150);

        run("mount -o remount,size=64m", &[&disk]);
        // Only the journal is replayed: there must be nothing to repair.
        let replay = Command::new("e2fsck")
            .args(["-p", "-Ejournal_only"])
            .arg(&device)
            .output()
            .unwrap();
        assert!(matches!(replay.status.code(), Some(0 | 1)), "{replay:?}");
        run("e2fsck -fn", &[&device]);
        let root = cluster.mount("mount -t ext4", &device, "mount");
        for number in committed {
            assert!(
                fs::read(root.join(format!("{number}/file"))).unwrap() == content(number),
                "file {number}"
            );
        }
        commit(&root, 150).unwrap();
        run("umount", &[&root]);
    }
}
