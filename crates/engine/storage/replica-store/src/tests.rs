//! Tests of the store on real files.

mod crashes;
pub(crate) mod faults;
mod format;
mod full_disk;
mod layer_crashes;
mod layers;
mod mark_ahead;
mod reboots;
mod repairs;
mod scattered;
mod snapshots;

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use engenho_replication::{Disk, DiskError, Regions, Seed};

use crate::data_file::{Access, DataFile};
use crate::image::regions_of;
use crate::{Error, Label, Store, VolumeDisk};

const MIB: u64 = 1 << 20;

/// A store whose main volume is called `v`.
struct Host {
    directory: tempfile::TempDir,
    store: Store,
}

impl Host {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        Self {
            store: Store::new(directory.path().join("store")),
            directory,
        }
    }

    fn with_volume(size_bytes: u64) -> (Self, VolumeDisk) {
        let host = Self::new();
        let mut disk = host.open();
        disk.create(size_bytes, None, b"first").unwrap();
        (host, disk)
    }

    fn open(&self) -> VolumeDisk {
        self.store.open("v").unwrap()
    }

    fn open_layered(&self) -> VolumeDisk {
        let mut disk = self.open();
        disk.allow_layers(true);
        disk
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join("store/v").join(file)
    }

    fn overwrite(&self, file: &str, offset: u64, data: &[u8]) {
        File::options()
            .write(true)
            .open(self.path(file))
            .unwrap()
            .write_all_at(data, offset)
            .unwrap();
    }

    fn try_clone(&self, snapshot: &str, size_bytes: u64) -> Result<VolumeDisk, DiskError> {
        let mut clone = self.store.open("clone").unwrap();
        clone.remove().unwrap();
        clone.create(size_bytes, Some(&seed(snapshot)), b"clone")?;
        Ok(clone)
    }

    fn clone_of(&self, snapshot: &str, size_bytes: u64) -> VolumeDisk {
        self.try_clone(snapshot, size_bytes).unwrap()
    }
}

fn seed(snapshot: &str) -> Seed {
    Seed {
        volume: "v".into(),
        snapshot: snapshot.into(),
    }
}

fn put(disk: &mut VolumeDisk, offset: u64, data: &[u8]) -> Result<(), DiskError> {
    disk.mark(&regions_of(&(offset..offset + data.len() as u64)).collect())?;
    disk.write(offset, data)
}

/// Finishes the background work, and returns whether it had news.
fn finish(disk: &mut VolumeDisk) -> bool {
    let mut has_news = false;
    while disk.has_work() {
        has_news |= disk.work();
    }
    has_news
}

/// Flushes and clears every mark.
fn settle(disk: &mut VolumeDisk) -> Result<(), DiskError> {
    disk.flush()?;
    let marked = disk.marked()?;
    disk.unmark(&marked)?;
    finish(disk);
    Ok(())
}

#[test]
fn unused_store_creates_nothing() {
    let host = Host::new();
    let mut disk = host.open();
    assert_eq!(
        (disk.load(), disk.snapshots(), disk.remove()),
        (Ok(None), Ok(vec![]), Ok(()))
    );
    host.store.set_label("v", &Label::default()).unwrap();
    assert_eq!(host.store.inventory().unwrap(), []);
    assert!(host.store.space().unwrap().capacity_bytes > 0);
    assert_eq!(fs::read_dir(host.directory.path()).unwrap().count(), 0);
}

#[test]
fn volume_that_is_being_deleted_gets_no_label() {
    let host = Host::new();
    fs::create_dir_all(host.path("snapshots")).unwrap();
    host.store.set_label("v", &Label::default()).unwrap();
    assert!(!host.path("label.json").exists());
}

#[test]
fn bad_names_sizes_and_ranges_are_refused() {
    let (host, mut disk) = Host::with_volume(MIB);
    for name in ["", "..", "a/b", ".restore", &"x".repeat(254)] {
        assert!(matches!(host.store.open(name), Err(Error::Name(_))));
        assert!(disk.take_snapshot(name, 1).is_err() && disk.delete_snapshot(name).is_err());
    }
    for size in [0, 512, 1 << 60] {
        assert!(host.store.open("w").unwrap().create(size, None, b"").is_err());
    }
    assert!(disk.write(0, b"x").unwrap_err().to_string().contains("marked regions"));
    assert!(put(&mut disk, MIB - 1, b"xy").is_err());
    assert!(disk.read(u64::MAX, 2).is_err() && disk.discard(0, u64::MAX).is_err() && disk.grow(u64::MAX).is_err());
    assert!(disk.create(MIB, None, b"second").is_err());
    assert_eq!(disk.load().unwrap().unwrap(), b"first");
}

#[test]
fn image_stays_sparse_through_growth_discards_and_resyncs() {
    let (host, mut disk) = Host::with_volume(8 * MIB);
    disk.grow(10_000 * MIB).unwrap();
    disk.grow(MIB).unwrap();
    for region in [0, 1, 2, 9_999] {
        put(&mut disk, region * MIB, &[7; 8192]).unwrap();
    }
    disk.discard(MIB, MIB).unwrap();
    disk.replace(2 * MIB, &vec![0; MIB as usize]).unwrap();
    drop(disk);
    let mut disk = host.open();
    assert_eq!(disk.allocated().unwrap(), Regions::from_iter([0, 9_999]));
    assert_eq!(disk.marked().unwrap(), Regions::from_iter([0, 1, 2, 9_999]));
    assert_eq!(fs::metadata(host.path("replica/image")).unwrap().len(), 10_000 * MIB);
    assert!(host.store.inventory().unwrap()[0].used_bytes < MIB);
}

#[test]
fn corruption_is_reported_until_the_block_is_overwritten() {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    put(&mut disk, 0, &[7; 8192]).unwrap();
    drop(disk);
    let mut disk = host.open();
    settle(&mut disk).unwrap();
    assert!(disk.marked().unwrap().is_empty());
    host.overwrite("replica/image", 4000, b"!");
    assert_eq!(disk.read_verified(0, MIB), Err(DiskError::Corrupt));
    assert!(disk.read(4096, MIB).is_ok());
    put(&mut disk, 0, &[8; 512]).unwrap();
    settle(&mut disk).unwrap();
    assert_eq!(disk.read(3584, 512), Err(DiskError::Corrupt));
    disk.mark(&Regions::from_iter([0])).unwrap();
    disk.replace(0, &vec![9; MIB as usize]).unwrap();
    assert!(disk.read_verified(0, MIB).is_ok());

    File::create(host.path("replica/image"))
        .unwrap()
        .set_len(2 * MIB)
        .unwrap();
    assert!(disk.allocated().unwrap().contains(0), "a scrub must visit lost extents");
    assert_eq!(disk.read_verified(0, MIB), Err(DiskError::Corrupt));
}

#[test]
fn closed_replica_is_verified_except_for_interrupted_writes() {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    disk.mark(&Regions::from_iter([0])).unwrap();
    assert!(matches!(host.store.verify("v"), Err(Error::InUse(_))));
    drop(disk);
    assert_eq!(host.store.verify("v").unwrap(), Some(0));
    host.overwrite("replica/image", 0, b"!");
    assert_eq!(host.store.verify("v").unwrap(), Some(1));
    host.overwrite("replica/image", MIB, b"!");
    assert!(matches!(
        host.store.verify("v"),
        Err(Error::Corrupt { offset: MIB, .. })
    ));
    fs::write(host.path("replica/checksums"), "").unwrap();
    assert_eq!(host.store.verify("v").unwrap(), None);
}

#[test]
fn deleted_checksums_are_rebuilt() {
    let (host, _) = Host::with_volume(MIB);
    host.overwrite("replica/image", 0, b"edited");
    fs::remove_file(host.path("replica/checksums")).unwrap();
    let mut disk = host.open();
    settle(&mut disk).unwrap();
    assert_eq!(disk.read(0, 6).unwrap(), "edited");
    host.overwrite("replica/image", 0, b"!");
    assert_eq!(disk.read(0, 6), Err(DiskError::Corrupt));
}

#[test]
fn missing_or_truncated_image_is_an_error_and_can_be_removed() {
    let damages: [fn(&Path); 2] = [
        |path| fs::remove_file(path).unwrap(),
        |path| fs::write(path, "").unwrap(),
    ];
    for damage in damages {
        let (host, _) = Host::with_volume(MIB);
        damage(&host.path("replica/image"));
        let mut disk = host.open();
        assert!(disk.load().is_err() && disk.create(MIB, None, b"").is_err());
        assert!(host.store.inventory().unwrap()[0].problem.is_some());
        disk.remove().unwrap();
        assert_eq!(disk.load(), Ok(None));
    }
}

#[test]
fn open_volume_is_listed_but_not_deleted() {
    let (host, mut disk) = Host::with_volume(MIB);
    let label = Label {
        namespace: "shop".into(),
        claim: "data".into(),
        persistent_volume: "pv".into(),
    };
    host.store.set_label("v", &label).unwrap();
    host.store.restore_directory().unwrap();
    disk.take_snapshot("s", 1).unwrap();
    finish(&mut disk);
    let [entry] = host.store.inventory().unwrap().try_into().unwrap();
    assert_eq!(
        (entry.label, entry.size_bytes, entry.snapshots.len(), entry.problem),
        (Some(label), MIB, 1, None)
    );
    assert!(matches!(host.store.delete("v"), Err(Error::InUse(_))));
    drop(disk);
    host.store.delete("v").unwrap();
    assert!(!host.path("").exists());
    assert!(matches!(host.store.delete("v"), Err(Error::NotFound(_))));
}

#[test]
fn damage_in_a_marked_region_is_doubtful_after_a_restart() {
    let (host, mut disk) = Host::with_volume(2 * MIB);
    disk.mark(&(0..2).collect()).unwrap();
    disk.write(MIB - 4096, &[7; 8192]).unwrap();
    drop(disk);
    host.overwrite("replica/image", MIB, b"rot");
    let mut disk = host.open();
    disk.load().unwrap();
    assert_eq!([disk.is_doubtful(0), disk.is_doubtful(1)], [false, true]);
}

#[test]
fn metadata_is_never_saved_beside_another_image() {
    let (host, mut disk) = Host::with_volume(MIB);
    put(&mut disk, 0, &[1; 4096]).unwrap();
    let (older, _) = Host::with_volume(MIB);
    fs::rename(host.path("replica"), host.path("hidden")).unwrap();
    fs::rename(older.path("replica"), host.path("replica")).unwrap();
    assert!(disk.save(b"newer").unwrap_err().to_string().contains("was replaced"));
    drop(disk);
    assert_eq!(host.open().load().unwrap().unwrap(), b"first");
}

#[test]
fn failed_write_hides_no_corruption_in_other_blocks() {
    for (file, expected) in [("image", 7), ("checksums", 8)] {
        let (host, mut disk) = Host::with_volume(MIB);
        put(&mut disk, 0, &[7; 8192]).unwrap();
        host.overwrite("replica/image", 0, b"!");
        let mut failures = 0..1;
        faults::inject(move |path| path.ends_with(file) && failures.next().is_some());
        disk.write(4096, &[8; 4096]).unwrap_err();
        settle(&mut disk).unwrap();
        assert_eq!(disk.read(4096, 1).unwrap()[0], expected);
        assert_eq!(disk.read(0, 1), Err(DiskError::Corrupt));
    }
}

#[test]
fn discard_without_hole_punching_takes_no_space() {
    let directory = tempfile::tempdir().unwrap();
    let file = DataFile::open(directory.path().join("image"), Access::Create).unwrap();
    file.write(0, &[7; 5000]).unwrap();
    file.write(8 * MIB, &[7; 2]).unwrap();
    file.overwrite_with_zeros(1..8 * MIB + 1).unwrap();
    assert!(file.used_bytes().unwrap() < MIB);
    assert!(file.read(0..8 * MIB + 2).unwrap() == [vec![7], vec![0; 8 * MIB as usize], vec![7]].concat());
    assert!(
        file.read(8 * MIB..9 * MIB)
            .unwrap_err()
            .to_string()
            .contains("truncated")
    );
}
