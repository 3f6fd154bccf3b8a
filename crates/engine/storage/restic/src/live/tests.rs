//! Backups of a directory whose writer is a thread.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::{FileExt, symlink};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

use super::*;
use crate::{Location, Snapshot};

const HOUR: Duration = Duration::from_secs(3600);
const TABLE_BYTES: u64 = 1 << 20;

struct Fixture {
    home: TempDir,
    volume: PathBuf,
    repository: Repository,
    /// The number of the last transaction. The writer holds the lock during each.
    last: Mutex<u64>,
}

struct Pauser<'a> {
    fixture: &'a Fixture,
    held: Option<MutexGuard<'a, u64>>,
    /// The last transaction at each pause.
    pauses: Vec<u64>,
    left: Duration,
    course: Pause,
}

impl Writers for Pauser<'_> {
    fn limit(&self) -> Duration {
        HOUR
    }

    fn pause(&mut self) -> Result<Duration> {
        let last = self.held.insert(self.fixture.last.lock());
        self.pauses.push(**last);
        Ok(self.left)
    }

    fn resume(&mut self) -> Result<Pause> {
        self.held = None;
        Ok(self.course)
    }
}

impl Fixture {
    fn new() -> Self {
        let home = TempDir::new().unwrap();
        let volume = home.path().join("volume");
        fs::create_dir_all(volume.join("cold")).unwrap();
        fs::write(volume.join("cold/file"), "cold").unwrap();
        symlink("cold/file", volume.join("link")).unwrap();
        fs::write(volume.join("marker-0"), "").unwrap();
        File::create(volume.join("table"))
            .unwrap()
            .set_len(TABLE_BYTES)
            .unwrap();
        let repository = Repository::open_or_create(Location::Directory(home.path().join("repository")), "x").unwrap();
        Self {
            home,
            volume,
            repository,
            last: Mutex::new(0),
        }
    }

    fn pauser(&self) -> Pauser<'_> {
        Pauser {
            fixture: self,
            held: None,
            pauses: Vec::new(),
            left: HOUR,
            course: Pause::Held,
        }
    }

    /// Writes the next number to a small file, into a large one, and into a name.
    fn commit(&self) {
        let mut last = self.last.lock();
        let number = *last + 1;
        fs::write(self.volume.join("log"), number.to_string()).unwrap();
        let table = File::options().write(true).open(self.volume.join("table")).unwrap();
        table.write_all_at(&number.to_le_bytes(), TABLE_BYTES / 2).unwrap();
        let marker = |number: u64| self.volume.join(format!("marker-{number}"));
        fs::rename(marker(*last), marker(number)).unwrap();
        *last = number;
    }

    fn back_up(&self, parent: Option<&Snapshot>, pauser: &mut Pauser<'_>) -> Result<Snapshot> {
        let request = BackupRequest {
            path: "/shop/data".to_owned(),
            parent: parent.map(|parent| parent.id.clone()),
            ..BackupRequest::default()
        };
        let saved = self
            .repository
            .backup_live(&self.volume, self.home.path(), &request, pauser);
        saved.map(|backup| backup.snapshot)
    }

    /// Runs `work` while transactions are committed.
    fn under_load<T>(&self, work: impl FnOnce() -> T) -> T {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    self.commit();
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
            let result = work();
            is_done.store(true, Ordering::Relaxed);
            result
        })
    }

    /// Returns the transaction on which all files of a backup agree.
    fn restored(&self, snapshot: &Snapshot) -> u64 {
        let target = TempDir::new().unwrap();
        self.repository.restore(&snapshot.id, target.path()).unwrap();
        let at = |name: &str| target.path().join(name);
        let number: u64 = fs::read_to_string(at("log")).unwrap().parse().unwrap();
        let mut table = vec![0; TABLE_BYTES as usize];
        table[TABLE_BYTES as usize / 2..][..8].copy_from_slice(&number.to_le_bytes());
        assert!(fs::read(at("table")).unwrap() == table);
        assert!(at(&format!("marker-{number}")).exists());
        assert_eq!(fs::read_dir(target.path()).unwrap().count(), 5);
        assert_eq!(fs::read(at("link")).unwrap(), b"cold");
        number
    }

    /// Returns the result of the first backup under load that needs a pause. A starved writer may leave a quiet moment.
    fn paused_backup(&self, pauser: &mut Pauser<'_>) -> Result<Snapshot> {
        for _ in 0..20 {
            self.commit();
            let result = self.under_load(|| self.back_up(None, pauser));
            if !pauser.pauses.is_empty() {
                return result;
            }
            self.repository.forget(&[result.unwrap().id]).unwrap();
        }
        panic!("no backup paused the writer");
    }
}

#[test]
fn backup_has_the_files_of_its_pause_and_is_a_parent_for_the_next() {
    let fixture = Fixture::new();
    let mut pauser = fixture.pauser();
    let first = fixture.paused_backup(&mut pauser).unwrap();
    assert_eq!([fixture.restored(&first)], pauser.pauses[..]);

    let second = fixture.back_up(Some(&first), &mut pauser).unwrap();
    assert_eq!(fixture.restored(&second), *fixture.last.lock());
    let times = Volume::new(
        Arc::new(File::open(&fixture.volume).unwrap()),
        &BackupRequest::default(),
    );
    if times.unwrap().times != Times::Unreliable {
        assert_eq!(pauser.pauses.len(), 1, "an idle writer is not paused");
    }
    assert_eq!(fixture.repository.list().unwrap().len(), 2);
    assert_eq!(
        fs::read_dir(fixture.home.path()).unwrap().count(),
        2,
        "the spool has no name"
    );
}

#[test]
fn pause_that_does_not_hold_leaves_no_snapshot() {
    let fixture = Fixture::new();
    for (left, course) in [(Duration::ZERO, Pause::Held), (HOUR, Pause::Expired)] {
        let mut pauser = Pauser {
            left,
            course,
            ..fixture.pauser()
        };
        let result = fixture.paused_backup(&mut pauser);
        assert!(
            matches!(result, Err(Error::Unsteady(Unsteady::TooSlow(_)))),
            "{result:?}"
        );
        assert!(pauser.held.is_none() && fixture.repository.list().unwrap().is_empty());
    }
}

#[test]
fn write_after_the_start_of_the_last_scan_is_a_disturbance() {
    let fixture = Fixture::new();
    let root = Arc::new(pin_directory(&fixture.volume).unwrap());
    let mut spool = Spool::new(&root, fixture.home.path());
    let volume = Volume::new(root, &BackupRequest::default()).unwrap();
    let mut tree = Entry::root();
    tree::scan(&volume, &mut tree, None).unwrap();
    fixture.commit();
    let Some(since) = spool.next_tick(&volume).unwrap() else {
        return eprintln!("skipped: the file system has no unnamed files");
    };
    assert_eq!(tree::scan(&volume, &mut tree, Some(since)).unwrap().disturbed, None);
    fs::write(fixture.volume.join("cold/file"), "warm").unwrap();
    let found = tree::scan(&volume, &mut tree, Some(since)).unwrap();
    assert_eq!(found.disturbed, Some("cold/file".into()));

    fs::write(fixture.volume.join("log"), "after the scan").unwrap();
    let filled = tree::fill(&volume, &mut tree, &mut spool).unwrap();
    assert_eq!(filled.disturbed, Some("log".into()));
}

#[test]
fn backup_beyond_its_limit_leaves_no_snapshot_and_only_unused_data() {
    let fixture = Fixture::new();
    let first = fixture.back_up(None, &mut fixture.pauser()).unwrap();
    let mut random = vec![0; 100_000];
    fastrand::Rng::with_seed(1).fill(&mut random);
    fs::write(fixture.volume.join("random"), random).unwrap();
    let request = BackupRequest {
        path: "/shop/data".to_owned(),
        added_bytes_max: Some(50_000),
        ..BackupRequest::default()
    };
    let refused = fixture.repository.backup(&fixture.volume, &request);
    assert!(matches!(refused, Err(Error::OverLimit)), "{refused:?}");
    assert_eq!(fixture.repository.list().unwrap().len(), 1);

    let second = fixture.back_up(None, &mut fixture.pauser()).unwrap();
    let usage = |id: &str| fixture.repository.usage(&|snapshot| snapshot.id == id).unwrap();
    assert!(usage(&first.id).selected_bytes < 50_000 && usage(&first.id).unused_bytes < 50_000);
    assert!(usage(&second.id).selected_bytes > 100_000);
    fixture.repository.forget(&[second.id]).unwrap();
    assert!(usage(&first.id).unused_bytes > 100_000);
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(16))]
    #[test]
    fn updated_copy_equals_its_file(
        versions in proptest::collection::vec((0..900_000_u64, 0..900_000_u64, 0..2_u8), 1..5),
    ) {
        let home = TempDir::new().unwrap();
        let root = Arc::new(pin_directory(home.path()).unwrap());
        let mut spool = Spool::new(&root, home.path());
        let volume = Volume::new(root, &BackupRequest::default()).unwrap();
        let path = home.path().join("file");
        let file = File::create_new(&path).unwrap();
        let mut earlier = None;
        for (length, offset, byte) in versions {
            file.write_all_at(&[byte; 40_000], offset).unwrap();
            file.set_len(length).unwrap();
            let copy = spool.copy(&volume, &path, &file, length, earlier).unwrap();
            let mut content = Vec::new();
            copy.open().unwrap().read_to_end(&mut content).unwrap();
            proptest::prop_assert!(content == fs::read(&path).unwrap());
            earlier = Some(copy);
        }
    }
}
