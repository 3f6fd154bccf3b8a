//! A client and its relay in one process, on a repository that also has another's backup.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, SyncSender};

use parking_lot::Mutex;
use proptest::prelude::*;
use rustic_core::FileType;
use rustic_core::repofile::BlobType;
use tempfile::TempDir;

use super::*;
use crate::pack::{self, Blob};
use crate::storage::{file_name, hash};
use crate::{BackupRequest, CheckOptions, Location, ReadData, Repository, Snapshot, cipher};

/// The snapshots with the tag `own`, and the room for another.
struct Own(Option<u64>);

impl Scope for Own {
    fn right(&self, snapshot: &Snapshot) -> Right {
        if self.accepts(snapshot) {
            Right::Read
        } else {
            Right::None
        }
    }

    fn room(&self) -> Option<u64> {
        self.0
    }

    fn accepts(&self, snapshot: &Snapshot) -> bool {
        snapshot.tags == ["own"]
    }
}

struct Channel(Mutex<(SyncSender<Bytes>, Receiver<Bytes>)>);

impl Link for Channel {
    fn exchange(&self, request: &[u8]) -> io::Result<Bytes> {
        let ends = self.0.lock();
        ends.0.send(Bytes::copy_from_slice(request)).map_err(io::Error::other)?;
        ends.1.recv().map_err(io::Error::other)
    }
}

struct Fixture {
    home: TempDir,
    repository: Repository,
    /// The ID of the other's backup, whose only file has the text `secret`.
    other: String,
}

fn request(tag: &str) -> BackupRequest {
    BackupRequest {
        path: "/data".to_owned(),
        tags: vec![tag.to_owned()],
        ..BackupRequest::default()
    }
}

fn directory(home: &TempDir, name: &str, content: &[u8]) -> PathBuf {
    let path = home.path().join(name);
    fs::create_dir_all(&path).unwrap();
    fs::write(path.join("file"), content).unwrap();
    path
}

impl Fixture {
    fn new() -> Self {
        let home = TempDir::new().unwrap();
        let location = Location::Directory(home.path().join("repository"));
        let repository = Repository::open_or_create(location, "passphrase").unwrap();
        let other = repository.backup(&directory(&home, "other", b"secret"), &request("other"));
        let other = other.unwrap().snapshot.id;
        Self {
            home,
            repository,
            other,
        }
    }

    fn session<T>(&self, room: Option<u64>, work: impl FnOnce(&Repository) -> T) -> T {
        let (requests, received) = mpsc::sync_channel::<Bytes>(1);
        let (answers, responses) = mpsc::sync_channel(1);
        std::thread::scope(|threads| {
            threads.spawn(move || {
                let scope = Own(room);
                let mut relay = Relay::new(&self.repository, &scope).unwrap();
                for request in received {
                    answers.send(relay.answer(&request)).unwrap();
                }
            });
            let link = Channel(Mutex::new((requests, responses)));
            work(&Repository::open_relayed(Box::new(link)).unwrap())
        })
    }
}

#[test]
fn relayed_backup_is_incremental_and_restores_with_and_without_the_relay() {
    let fixture = Fixture::new();
    let mut content = vec![0_u8; 3_000_000];
    fastrand::Rng::with_seed(1).fill(&mut content);
    let volume = directory(&fixture.home, "own", &content);
    let back_up = |client: &Repository| {
        let request = BackupRequest {
            parent: client.list().unwrap().pop().map(|parent| parent.id),
            ..request("own")
        };
        let saved = client.backup(&volume, &request).unwrap().snapshot;
        client.label(&saved.id).unwrap();
        saved
    };
    let first = fixture.session(Some(u64::MAX), back_up);
    let second = fixture.session(Some(100_000), back_up);
    assert!(first.added_bytes > 3_000_000);

    let [direct, relayed] = ["direct", "relayed"].map(|name| fixture.home.path().join(name));
    for target in [&direct, &relayed] {
        fs::create_dir(target).unwrap();
    }
    fixture.repository.restore(&first.id, &direct).unwrap();
    fixture.session(None, |client| {
        assert_eq!(
            client.list_with_unreadable().unwrap(),
            (vec![first, second.clone()], vec![])
        );
        client.restore(&second.id, &relayed).unwrap();
    });
    for target in [direct, relayed] {
        assert!(fs::read(target.join("file")).unwrap() == content);
    }
    fixture.repository.prune().unwrap();
    let report = fixture.repository.check(&CheckOptions::new(ReadData::All)).unwrap();
    assert!(report.is_intact(), "{report:?}");
}

#[test]
fn client_neither_reads_nor_deletes_nor_adopts_the_backup_of_another() {
    let fixture = Fixture::new();
    let real = &fixture.repository;
    let volume = directory(&fixture.home, "own", b"own");
    fixture.session(Some(u64::MAX), |client| {
        assert_ne!(client.key.encrypt, real.key.encrypt);
        assert!(client.list().unwrap().is_empty());
        assert!(client.verify(&fixture.other).is_err());
        assert!(client.forget(std::slice::from_ref(&fixture.other)).is_err());
        for kind in [FileType::Pack, FileType::Index, FileType::Key, FileType::Snapshot] {
            for (id, _) in real.storage.list(kind.dirname()).unwrap() {
                let name = file_name(kind, &id);
                assert_eq!(client.storage.read(&name, None).unwrap(), None, "{name}");
                assert!(client.storage.remove(&name).is_err(), "{name}");
            }
        }
        let error = client.backup(&volume, &request("other")).unwrap_err();
        assert!(error.to_string().contains("refuses the new backup"), "{error}");

        let mut adopted = real.find(&fixture.other).unwrap();
        adopted.tags = Default::default();
        adopted.tags.add("own".to_owned());
        let content = cipher::encrypt(&client.key, &adopted).unwrap();
        let error = client.storage.write_snapshot(hash(&content), content).unwrap_err();
        assert!(error.to_string().contains("has not received"), "{error}");
    });
    assert_eq!(real.list().unwrap().len(), 1);
    real.verify(&fixture.other).unwrap();
}

/// Writes a pack with one blob, under the ID of `claimed`.
fn write_blob(client: &Repository, kind: BlobType, content: &[u8], claimed: &[u8]) -> Result<()> {
    let sealed = cipher::seal(&client.key, content).unwrap();
    let blob = Blob {
        id: hash(claimed),
        kind,
        offset: 0,
        length: sealed.len() as u32,
        uncompressed_length: None,
    };
    let (pack, content) = pack::repack(&client.key, &sealed, &[blob]).unwrap();
    client.storage.write(&pack.name(), content)
}

#[test]
fn backup_with_a_foreign_blob_a_hidden_subtree_or_endless_directories_is_refused() {
    let fixture = Fixture::new();
    fixture.session(Some(u64::MAX), |client| {
        let tree = |nodes: serde_json::Value| {
            let content = serde_json::json!({ "nodes": nodes }).to_string().into_bytes();
            write_blob(client, BlobType::Tree, &content, &content).unwrap();
            hash(&content)
        };
        let parent = |kind: &str, below: Id| {
            let nodes = ["a", "b"].map(|name| serde_json::json!({"name": name, "type": kind, "subtree": below}));
            tree(nodes.to_vec().into())
        };
        let foreign = tree(serde_json::json!([{"name": "a", "type": "file", "content": [hash(b"secret")]}]));
        let endless = (0..60).fold(tree(serde_json::json!([])), |below, _| parent("dir", below));
        for (root, expected) in [
            (parent("dir", foreign), "has not received"),
            (parent("file", foreign), "malformed"),
            (endless, "too many directories"),
        ] {
            let mut snapshot = rustic_core::repofile::SnapshotFile {
                tree: root.into(),
                ..Default::default()
            };
            snapshot.tags.add("own".to_owned());
            let content = cipher::encrypt(&client.key, &snapshot).unwrap();
            let error = client.storage.write_snapshot(hash(&content), content).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    });
}

#[test]
fn relay_stores_only_verified_blobs_within_the_room() {
    let fixture = Fixture::new();
    let write = |client: &Repository, claimed: &[u8]| write_blob(client, BlobType::Data, b"poison", claimed);
    fixture.session(Some(150), |client| {
        assert!(matches!(write(client, b"secret"), Err(Error::Relay(_))));
        write(client, b"poison").unwrap();
        assert!(matches!(write(client, b"poison"), Err(Error::OverLimit)));
    });
    fixture.session(None, |client| assert!(write(client, b"poison").is_err()));
}

proptest! {
    #[test]
    fn message_keeps_its_name_and_body(name in "(?s).{0,20}", body in prop::collection::vec(any::<u8>(), 0..40)) {
        let (head, rest) = decode::<Request>(&encode(&Request::Write(name.clone()), &body).unwrap()).unwrap();
        prop_assert!(matches!(head, Request::Write(found) if found == name));
        prop_assert_eq!(&rest[..], &body[..]);
    }
}
