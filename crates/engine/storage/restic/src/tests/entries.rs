//! Tests of single files and folders, and of read-only repositories.

use super::*;

#[test]
fn one_file_or_folder_is_restored_and_read() {
    let fixture = Fixture::new();
    fixture.populate();
    let (repository, id) = (&fixture.repository, fixture.backup(None).unwrap().id);
    for (path, name) in [("/a/", "a"), ("./a/random", "random")] {
        let target = TempDir::new().unwrap();
        let restored = repository.restore_path(&id, path.as_ref(), target.path()).unwrap();
        assert_eq!((restored.files, restored.size_bytes), (1, 1_500_000));
        assert_eq!(
            repository.size_of_path(&id, path.as_ref()).unwrap().size_bytes,
            1_500_000
        );
        let names = fs::read_dir(target.path()).unwrap();
        assert_eq!(Vec::from_iter(names.map(|entry| entry.unwrap().file_name())), [name]);
    }
    let read = |path: &str, bytes_max| repository.read_file(&id, path.as_ref(), bytes_max);
    for path in ["a.txt", "a/random", "sparse"] {
        assert!(read(path, 4 << 20).unwrap() == fs::read(fixture.volume.join(path)).unwrap());
    }
    for path in ["b", "a.txt/b", "link/b"] {
        assert!(matches!(read(path, 9), Err(Error::NoFile { .. })), "{path}");
    }
    for path in ["", "a", "link", "a/random"] {
        assert!(matches!(read(path, 9), Err(Error::File { .. })), "{path}");
    }
    assert!(matches!(read("a/../a.txt", 9), Err(Error::InvalidInput(_))));
}

#[test]
fn read_only_repository_restores_without_a_lock_and_refuses_changes() {
    let mut fixture = Fixture::new();
    fixture.populate();
    let snapshot = fixture.backup(None).unwrap();
    let root = fixture.home.path().join("repository");
    fs::remove_dir(root.join("locks")).unwrap();
    fixture.repository = Repository::open_read_only(Location::Directory(root.clone()), PASSPHRASE).unwrap();
    fixture.assert_restores(&snapshot);
    assert!(matches!(fixture.backup(None), Err(Error::Storage(_))));
    assert!(fixture.repository.forget(std::slice::from_ref(&snapshot.id)).is_err());
    assert_eq!(fixture.repository.list().unwrap(), [snapshot]);
    assert!(!root.join("locks").exists());
}
