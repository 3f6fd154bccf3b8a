//! Tests on repositories in temporary directories, also against the restic program.

mod damage;
mod entries;
mod remote;

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::lock::Access;
use crate::storage::{Storage, hash, hex};
use crate::{BackupRequest, Error, Location, Repository, Retention, Snapshot, cipher, metadata, walk};

const PASSPHRASE: &str = "correct horse";
const XATTRS: [&str; 2] = ["user.colour", "system.posix_acl_access"];

struct Fixture {
    home: TempDir,
    volume: PathBuf,
    repository: Repository,
}

fn create(path: &Path) -> Result<Repository, Error> {
    Repository::open_or_create(Location::Directory(path.to_owned()), PASSPHRASE)
}

fn restic(home: &Path, arguments: &str) -> std::io::Result<Output> {
    Command::new("restic")
        .current_dir(home)
        .env("RESTIC_PASSWORD", PASSPHRASE)
        .args(["--no-cache", "--repo", "repository"])
        .args(arguments.split(' '))
        .output()
}

impl Fixture {
    fn new() -> Self {
        let home = TempDir::new().unwrap();
        let volume = home.path().join("volume");
        fs::create_dir_all(volume.join("a/empty")).unwrap();
        let repository = create(&home.path().join("repository"))
            .unwrap()
            .with_lock_wait(Duration::ZERO);
        Self {
            home,
            volume,
            repository,
        }
    }

    fn populate(&self) {
        let at = |name: &str| self.volume.join(name);
        let mut random = vec![0_u8; 1_500_000];
        fastrand::Rng::with_seed(1).fill(&mut random);
        fs::write(at("a/random"), random).unwrap();
        fs::write(at("a.txt"), "text").unwrap();
        fs::write(self.volume.join(OsStr::from_bytes(b"odd\xff\n\"\\")), "").unwrap();
        fs::hard_link(at("a/random"), at("hard")).unwrap();
        symlink("../missing", at("link")).unwrap();
        rustix::fs::mknodat(CWD, at("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        let sparse = File::create(at("sparse")).unwrap();
        sparse.write_all_at(b"island", 1_000_001).unwrap();
        sparse.set_len(4 << 20).unwrap();
        if rustix::process::geteuid().is_root() {
            lchown(at("a.txt"), Some(999), Some(998)).unwrap();
        }
        // The owner, the user 7, the group, the mask and the others.
        let mut acl = vec![2_u8, 0, 0, 0];
        for tag in [1, 2, 4, 16, 32] {
            acl.extend([tag, 0, 6, 0, 7, 0, 0, 0]);
        }
        for name in XATTRS {
            let set = rustix::fs::lsetxattr(at("a.txt"), name, &acl, XattrFlags::empty());
            assert!(matches!(set, Ok(()) | Err(Errno::NOTSUP)), "{set:?}");
        }
        fs::set_permissions(at("a.txt"), Permissions::from_mode(0o4750)).unwrap();
        fs::set_permissions(&self.volume, Permissions::from_mode(0o3770)).unwrap();
    }

    fn backup(&self, parent: Option<&Snapshot>) -> Result<Snapshot, Error> {
        let request = BackupRequest {
            host: "cluster".to_owned(),
            path: "/shop/data".to_owned(),
            tags: vec!["claim=data".to_owned()],
            parent: parent.map(|parent| parent.id.clone()),
            ..BackupRequest::default()
        };
        self.repository
            .backup(&self.volume, &request)
            .map(|backup| backup.snapshot)
    }

    fn assert_restores(&self, snapshot: &Snapshot) -> TempDir {
        let target = TempDir::new().unwrap();
        self.repository.restore(&snapshot.id[..12], target.path()).unwrap();
        assert_same(&self.volume, target.path());
        target
    }

    fn restic(&self, arguments: &str) {
        let output = restic(self.home.path(), arguments).unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
    }
}

fn assert_same(expected: &Path, actual: &Path) {
    let describe = |path: &Path| {
        let status = fs::symlink_metadata(path).unwrap();
        let content = status
            .is_file()
            .then(|| (hash(&fs::read(path).unwrap()), status.nlink()));
        let mut names = Vec::new();
        if status.is_dir() {
            names.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name()));
        }
        names.sort();
        let xattrs = XATTRS.map(|name| {
            let mut value = vec![0_u8; 64];
            (rustix::fs::lgetxattr(path, name, value.as_mut_slice()).ok(), value)
        });
        (
            names,
            status.mode(),
            status.uid(),
            status.gid(),
            status.modified().unwrap(),
            content,
            fs::read_link(path).ok(),
            xattrs,
        )
    };
    let described = describe(expected);
    assert_eq!(described, describe(actual), "{actual:?}");
    for name in &described.0 {
        assert_same(&expected.join(name), &actual.join(name));
    }
}

#[test]
fn files_of_other_users_keep_their_owners() {
    if !rustix::process::geteuid().is_root() {
        return println!("skipped: changing an owner needs root");
    }
    let fixture = Fixture::new();
    fixture.populate();
    fixture.assert_restores(&fixture.backup(None).unwrap());
}

#[test]
fn incremental_backup_is_restored_identically_after_a_prune() {
    let fixture = Fixture::new();
    fixture.populate();
    let first = fixture.backup(None).unwrap();
    fs::write(fixture.volume.join("new"), "more").unwrap();
    let second = fixture.backup(Some(&first)).unwrap();
    assert!(first.added_bytes > 1_000_000 && second.added_bytes < 10_000);
    assert_eq!(fixture.repository.list().unwrap(), [first.clone(), second.clone()]);
    fixture.repository.forget(&[first.id]).unwrap();
    fixture.repository.prune().unwrap();
    let target = fixture.assert_restores(&second);
    assert!(fs::metadata(target.path().join("sparse")).unwrap().blocks() < 1024);
    let size = fixture.repository.size(&second.id).unwrap();
    assert_eq!((size.inodes, size.directories), (9, 2));
    assert_eq!(size.size_bytes, 1_500_008 + (4 << 20));
    assert!((1_500_000..3_000_000).contains(&size.allocated_bytes), "{size:?}");
    assert_eq!(fixture.repository.verify(&second.id).unwrap().files, 8);
    assert!(matches!(
        fixture.repository.restore(&second.id, target.path()),
        Err(Error::NotEmpty { .. })
    ));
    fixture.repository.forget(&[second.id]).unwrap();
    fixture.repository.prune().unwrap();
    assert!(fixture.repository.storage.list("data").unwrap().is_empty());
}

#[test]
fn single_file_is_restored_under_its_given_name() {
    let fixture = Fixture::new();
    let (file, target) = (fixture.volume.join("file"), TempDir::new().unwrap());
    fs::write(&file, "blocks").unwrap();
    let request = BackupRequest {
        path: "/shop/data".to_owned(),
        ..BackupRequest::default()
    };
    let backup = fixture.repository.backup_file(&file, "image", &request).unwrap();
    fixture.repository.restore(&backup.snapshot.id, target.path()).unwrap();
    assert_same(&file, &target.path().join("image"));
}

#[test]
fn file_with_the_text_of_a_tree_survives_prunes() {
    let fixture = Fixture::new();
    fs::write(fixture.volume.join("graph.json"), "{\"nodes\":[]}\n").unwrap();
    let snapshot = fixture.backup(None).unwrap();
    for _ in 0..2 {
        fixture.repository.prune().unwrap();
        fixture.assert_restores(&snapshot);
    }
}

#[test]
fn failed_write_or_walk_leaves_no_snapshot() {
    let fixture = Fixture::new();
    fs::write(fixture.volume.join("file"), "text").unwrap();
    let obstacle = fixture.home.path().join("repository/data");
    fs::write(&obstacle, "").unwrap();
    assert!(matches!(fixture.backup(None), Err(Error::Storage(_))));
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir_all(fixture.volume.join("d/".repeat(metadata::DEPTH_MAX))).unwrap();
    assert!(matches!(fixture.backup(None), Err(Error::File { .. })));
    assert!(fixture.repository.list().unwrap().is_empty());
}

#[test]
fn cancelled_backup_stops_within_a_file_and_leaves_no_snapshot() {
    let fixture = Fixture::new();
    let file = fixture.volume.join("file");
    fs::write(&file, "text").unwrap();
    let source = walk::Source {
        root: Arc::new(File::open(file).unwrap()),
        path: "/file".into(),
        report: Arc::default(),
    };
    let mut content = source.entries().next().unwrap().open.unwrap();
    content.read_exact(&mut [0]).unwrap();
    source.report.is_cancelled.store(true, Ordering::Relaxed);
    content.read_exact(&mut [0]).unwrap_err();

    let request = BackupRequest {
        path: "/shop/data".to_owned(),
        is_cancelled: source.report.is_cancelled.clone(),
        ..BackupRequest::default()
    };
    assert!(matches!(
        fixture.repository.backup(&fixture.volume, &request),
        Err(Error::Cancelled)
    ));
    assert!(fixture.repository.list().unwrap().is_empty());
}

#[test]
fn only_attributes_of_the_old_host_may_be_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (name, is_restored) in [("system.nfs4_acl", true), ("system.other", false)] {
        let node =
            serde_json::json!({"name": "f", "type": "file", "extended_attributes": [{"name": name, "value": "AAAA"}]});
        let applied = metadata::apply(file.path(), &serde_json::from_value(node).unwrap());
        assert_eq!(applied.is_ok(), is_restored, "{name}");
    }
}

#[test]
fn proposal_of_version_1_is_installed_and_a_newer_one_refused() {
    let home = TempDir::new().unwrap();
    let storage: Arc<dyn Storage> = Arc::new(crate::directory::Directory(home.path().to_owned()));
    let install = |proposal: &'static str| {
        storage.write("engenho-init", proposal.into()).unwrap();
        crate::create::create_if_absent(&storage, PASSPHRASE)
    };
    assert!(matches!(
        install("version 2\nkey\ncon\nfig"),
        Err(Error::UnknownVersion { .. })
    ));
    install("version 1\nkey\ncon\nfig").unwrap();
    assert_eq!(storage.list("keys").unwrap(), [(hash(b"key"), 3)]);
    assert_eq!(storage.read("config", None).unwrap().unwrap(), "con\nfig");
}

#[test]
fn repository_of_a_newer_version_is_refused() {
    let fixture = Fixture::new();
    let Repository { storage, key, .. } = &fixture.repository;
    let mut config: serde_json::Value = cipher::decrypt(key, &storage.read("config", None).unwrap().unwrap()).unwrap();
    config["version"] = 3.into();
    storage.write("config", cipher::encrypt(key, &config).unwrap()).unwrap();
    let error = create(&fixture.home.path().join("repository")).err().unwrap();
    assert!(matches!(error, Error::UnknownVersion { .. }), "{error}");
}

#[test]
fn damaged_lock_and_snapshot_are_named_and_block_no_restore() {
    let fixture = Fixture::new();
    let (snapshot, name) = (fixture.backup(None).unwrap(), format!("locks/{}", hex(&hash(b""))));
    fixture.repository.storage.write(&name, "torn".into()).unwrap();
    assert!(matches!(fixture.backup(None), Err(Error::DamagedLock { name: found }) if found == name));
    let (name, mut reported) = (name.replace("locks", "snapshots"), String::new());
    fixture.repository.storage.write(&name, "torn".into()).unwrap();
    let listed = fixture.repository.list_reporting(|error| reported = error.to_string());
    assert!(listed.unwrap().len() == 1 && reported.contains(&name), "{reported}");
    fixture.assert_restores(&snapshot);
}

#[test]
fn walk_does_not_follow_a_directory_that_becomes_a_link() {
    let home = TempDir::new().unwrap();
    let at = |name: &str| home.path().join(name);
    for name in ["volume/a", "outside"] {
        fs::create_dir_all(at(name)).unwrap();
        fs::write(at(name).join("file"), name).unwrap();
    }
    let source = walk::Source {
        root: Arc::new(metadata::pin_directory(&at("volume")).unwrap()),
        path: "/v".into(),
        report: Arc::default(),
    };
    let mut entries = source.entries();
    assert_eq!(entries.nth(1).unwrap().path, Path::new("/v/a"));
    fs::rename(at("volume/a"), at("volume/b")).unwrap();
    symlink(at("outside"), at("volume/a")).unwrap();
    let mut text = String::new();
    entries.next().unwrap().open.unwrap().read_to_string(&mut text).unwrap();
    assert_eq!(text, "volume/a");
    assert!(metadata::pin_directory(&at("volume/a/")).is_err());
}

#[test]
fn simultaneous_creators_share_one_key_and_spare_foreign_directories() {
    let home = TempDir::new().unwrap();
    let path = home.path().join("new/repository");
    let [a, b] = std::thread::scope(|scope| {
        let other = scope.spawn(|| create(&path).unwrap());
        [create(&path).unwrap(), other.join().unwrap()]
    });
    assert_eq!(a.key.encrypt, b.key.encrypt);
    assert_eq!(a.storage.list("keys").unwrap().len(), 1);
    assert!(matches!(create(home.path()), Err(Error::NotEmpty { .. })));
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
    assert!(matches!(
        Repository::open(Location::Directory(path), "other"),
        Err(Error::WrongPassphrase { .. })
    ));
}

#[test]
fn locks_exclude_prunes_until_they_are_released_or_stale() {
    let fixture = Fixture::new();
    let repository = &fixture.repository;
    let shared = repository.lock(Access::Shared).unwrap();
    shared.lease.refresh().unwrap();
    fixture.backup(None).unwrap();
    assert!(matches!(repository.prune(), Err(Error::Locked { .. })));
    drop(shared);
    let exclusive = repository.lock(Access::Exclusive).unwrap();
    assert!(matches!(fixture.backup(None), Err(Error::Locked { .. })));
    fs::remove_dir_all(fixture.home.path().join("repository/locks")).unwrap();
    assert!(matches!(exclusive.lease.refresh(), Err(Error::LockLost)));
    let stale = serde_json::json!({"time": "2020-01-01T00:00:00.5+01:00", "exclusive": true});
    let stale = cipher::encrypt(&repository.key, &stale).unwrap();
    let name = format!("locks/{}", hex(&hash(&stale)));
    repository.storage.write(&name, stale).unwrap();
    repository.prune().unwrap();
    assert!(repository.storage.list("locks").unwrap().is_empty());
}

#[test]
fn lock_of_a_killed_prune_blocks_no_restore_and_no_backup_on_its_machine() {
    let fixture = Fixture::new();
    let snapshot = fixture.backup(None).unwrap();
    for (scope, is_local) in [(crate::lock::pid_scope(), true), (Some("other".to_owned()), false)] {
        let now = jiff::Timestamp::now();
        let lock = serde_json::json!({"time": now, "exclusive": true, "pid": i32::MAX, "pid_scope": scope});
        let lock = cipher::encrypt(&fixture.repository.key, &lock).unwrap();
        let name = format!("locks/{}", hex(&hash(&lock)));
        fixture.repository.storage.write(&name, lock).unwrap();
        assert_eq!(fixture.backup(None).is_ok(), is_local);
        fixture.assert_restores(&snapshot);
    }
}

#[test]
fn lock_of_a_lost_machines_prune_expires_with_its_lease() {
    let fixture = Fixture::new();
    let Repository { storage, key, .. } = &fixture.repository;
    let live = fixture.repository.lock(Access::Exclusive).unwrap();
    let name = format!("locks/{}", hex(&storage.list("locks").unwrap()[0].0));
    let mut lock: serde_json::Value = cipher::decrypt(key, &storage.read(&name, None).unwrap().unwrap()).unwrap();
    assert!(matches!(fixture.backup(None), Err(Error::Locked { .. })));
    lock["time"] = serde_json::json!(jiff::Timestamp::now() - Duration::from_secs(100));
    storage.write(&name, cipher::encrypt(key, &lock).unwrap()).unwrap();
    fixture.backup(None).unwrap();
    assert!(matches!(live.lease.check(), Err(Error::LockLost)));
}

#[test]
fn retention_keeps_the_newest_of_each_period() {
    // The 4th is a Monday.
    let series = ["02T10", "03T10", "04T10", "05T09", "05T10"].map(|id| Snapshot {
        id: id.to_owned(),
        time: format!("2027-01-{id}:00:00Z").parse().unwrap(),
        host: String::new(),
        paths: Vec::new(),
        tags: Vec::new(),
        files: 0,
        size_bytes: 0,
        added_bytes: 0,
    });
    let none = Retention::default();
    assert!(none.expired(&series).is_empty());
    assert_eq!(Retention { last: 4, ..none }.expired(&series), ["02T10"]);
    let mixed = Retention {
        daily: 2,
        weekly: 2,
        ..none
    };
    assert_eq!(mixed.expired(&series), ["05T09", "02T10"]);
}

#[test]
fn restic_and_engenho_read_each_others_backups() {
    if restic(Path::new("."), "version").is_err() {
        println!("skipped: restic is not installed");
        return;
    }
    let fixture = Fixture::new();
    let (home, repository) = (fixture.home.path(), &fixture.repository);
    let first = fixture.backup(None).unwrap();
    fixture.populate();
    fixture.backup(Some(&first)).unwrap();
    repository.forget(&[first.id]).unwrap();
    repository.prune().unwrap();
    fixture.restic("check --read-data");
    fixture.restic("restore latest --target out");
    assert_same(&fixture.volume, &home.join("out/shop/data"));

    let lock = repository.lock(Access::Shared).unwrap();
    let refused = restic(home, "prune").unwrap();
    assert!(
        String::from_utf8_lossy(&refused.stderr).contains("already locked"),
        "{refused:?}"
    );
    drop(lock);

    fs::remove_dir_all(home.join("repository")).unwrap();
    fixture.restic("init");
    fixture.restic("backup volume");
    let repository = create(&home.join("repository")).unwrap();
    let fixture = Fixture { repository, ..fixture };
    fixture.assert_restores(&fixture.repository.list().unwrap()[0]);
}
