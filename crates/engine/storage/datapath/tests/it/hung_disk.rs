//! A host's disk that stops answering while a device's or a link's thread uses it.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use engenho_blockdev::LoopFile;
use foundation::Wait;

use crate::cluster::{Cluster, HANG, MIB, run};
use crate::workload::{assert_holds, write};

/// A frozen file system. Dropping it thaws it.
struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        run("fsfreeze -u", &[&self.0]);
    }
}

fn write_small(device: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(device)?;
    file.write_all_at(&[7; 4096], 0)?;
    file.sync_data()
}

/// Runs `test` with a volume on a and b that is attached to a, after the store of `node` is frozen.
fn with_hung_store(node: &str, test: impl FnOnce(&mut Cluster, PathBuf, Frozen)) {
    let Some(mut cluster) = Cluster::new(&[]) else { return };
    let backing = tempfile::tempfile().unwrap();
    backing.set_len(128 * MIB).unwrap();
    let disk = LoopFile::attach(&backing).unwrap();
    run("mkfs.ext4 -q -b4096", &[disk.path()]);
    let store = cluster.mount("mount -t ext4", disk.path(), &format!("{node}/store"));
    cluster.start("a");
    cluster.start("b");
    let device = cluster.create("v", &["a", "b"]);
    write_small(&device).unwrap();
    run("fsfreeze -f", &[&store]);
    test(&mut cluster, device, Frozen(store));
    drop(cluster);
}

#[test]
fn device_goes_on_without_a_hung_local_disk() {
    with_hung_store("a", |cluster, device, frozen| {
        cluster.during(move || {
            write_small(&device).unwrap();
            write(&device, 1, 1).unwrap();
            assert_holds(&device, 1, 1);
        });
        assert!(cluster.record("v").is_last_copy("b"));
        drop(frozen);
        cluster.until_in_sync("v", &["a", "b"]);
        assert!(cluster.is_identical("v"));
    });
}

#[test]
fn replica_with_a_hung_disk_stops_hearing_a_dead_primary() {
    with_hung_store("b", |cluster, device, _frozen| {
        let received = |cluster: &Cluster| cluster.status("v", "b").statistics.received_bytes;
        let before = received(cluster);
        let stalled = std::thread::spawn(move || write_small(&device));
        cluster.until("the write", |cluster| received(cluster) >= before + 4096);
        cluster.kill("a");
        stalled.join().unwrap().unwrap_err();
        // The planner does not run, because a new record would end the link too.
        let is_unheard = || {
            cluster
                .status("v", "b")
                .report
                .is_some_and(|report| !report.hears_primary)
        };
        Wait::new("the report", HANG).block_until_true(is_unheard).unwrap();
    });
}
