//! Elections on disks whose fsync is slower than the default election timeout.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use revoada::Timing;
use revoada_log::{Disk, DiskFile, OpenMode, OsDisk};

use crate::it::cluster::{alone, voters};
use crate::it::harness::{HOST, Host, Node, key, wait};

/// Delays every fsync by this many milliseconds.
struct SlowDisk(Arc<AtomicU64>);

struct SlowFile(Arc<dyn DiskFile>, Arc<AtomicU64>);

impl Disk for SlowDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(SlowFile(OsDisk.open(path, mode)?, Arc::clone(&self.0))))
    }
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        OsDisk.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        OsDisk.list(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        OsDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        OsDisk.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        OsDisk.sync_dir(dir)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        OsDisk.exists(path)
    }
    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        OsDisk.free_bytes(dir)
    }
}

impl DiskFile for SlowFile {
    fn sync_data(&self) -> io::Result<()> {
        std::thread::sleep(Duration::from_millis(self.1.load(Ordering::Relaxed)));
        self.0.sync_data()
    }
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buf)
    }
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.0.write_at(offset, data)
    }
    fn allocate(&self, len: u64) -> io::Result<()> {
        self.0.allocate(len)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_timeout_adapts_to_slow_disks() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let delay_ms = Arc::new(AtomicU64::new(0));
    let host = Host {
        timing: Timing::default(),
        disk: Arc::new(SlowDisk(Arc::clone(&delay_ms))),
    };
    let started = HOST.scope(host, async {
        let first = Node::found(root.path(), 1).await;
        let ticket = first.ticket().await;
        let second = Node::join(root.path(), 2, &ticket).await.unwrap();
        let third = Node::join(root.path(), 3, &ticket).await.unwrap();
        (first, second, third)
    });
    let (first, second, third) = started.await;
    let status = wait(&first, "three voters", |status| {
        voters(status) == 3 && status.transitions.is_empty()
    })
    .await;
    let one = key(1).member_id();
    assert_eq!(status.leader, Some(one));
    assert_eq!(second.put("before").await.unwrap(), "1");

    delay_ms.store(600, Ordering::Relaxed);
    first.kill().await;
    wait(&second, "a new leader", |status| {
        status.leader.is_some_and(|leader| leader != one)
    })
    .await;
    assert_eq!(second.put("after").await.unwrap(), "2");
    assert_eq!(third.list().await, ["before", "after"]);
    delay_ms.store(0, Ordering::Relaxed);
    second.kill().await;
    third.kill().await;
}
