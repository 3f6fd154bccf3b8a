//! Tests of the atomic writer.

use std::sync::atomic::{AtomicBool, Ordering};

use proptest::prelude::*;

use super::*;

fn file(data: &str) -> File {
    File {
        data: data.into(),
        mode: 0o640,
        owner: None,
    }
}

fn payload(files: &[(&str, &str)]) -> Payload {
    files
        .iter()
        .map(|(path, data)| ((*path).to_owned(), file(data)))
        .collect()
}

fn put(dir: &Path, payload: &Payload) -> Result<bool, VolumeError> {
    write(dir, payload, &mut |_| Ok(()))
}

/// Returns the user-visible files by path.
fn seen(dir: &Path) -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    let mut left = vec![PathBuf::new()];
    while let Some(below) = left.pop() {
        for entry in fs::read_dir(dir.join(&below)).unwrap() {
            let name = entry.unwrap().file_name().into_string().unwrap();
            if below == Path::new("") && name.starts_with(RESERVED) {
                continue;
            }
            let path = below.join(name);
            if fs::metadata(dir.join(&path)).unwrap().is_dir() {
                left.push(path);
            } else {
                let text = fs::read_to_string(dir.join(&path)).unwrap();
                files.insert(path.to_str().unwrap().to_owned(), text);
            }
        }
    }
    files
}

#[test]
fn layout_matches_upstream() {
    let dir = tempfile::tempdir().unwrap();
    assert!(put(dir.path(), &payload(&[("a", "1"), ("b/c", "2")])).unwrap());
    let data = fs::read_link(dir.path().join("..data")).unwrap();
    assert!(data.to_str().unwrap().starts_with("..20"), "{data:?}");
    assert_eq!(fs::read_link(dir.path().join("b")).unwrap(), Path::new("..data/b"));
    let mode = fs::metadata(dir.path().join("a")).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o640);
    assert!(
        !put(dir.path(), &payload(&[("a", "1"), ("b/c", "2")])).unwrap(),
        "nothing changed"
    );
    assert_eq!(fs::read_link(dir.path().join("..data")).unwrap(), data);
}

#[test]
fn failed_write_keeps_the_old_files() {
    let dir = tempfile::tempdir().unwrap();
    let old = payload(&[("a", "1")]);
    put(dir.path(), &old).unwrap();
    let refuse = &mut |_: &Path| Err(VolumeError::Stopped);
    write(dir.path(), &payload(&[("a", "2")]), refuse).unwrap_err();
    assert_eq!(seen(dir.path())["a"], "1");
    // Simulate a crash just before the symlink switch.
    fs::create_dir(dir.path().join("..2020_01_01_00_00_00.1")).unwrap();
    symlink("gone", dir.path().join(NEW_DATA)).unwrap();
    assert!(put(dir.path(), &payload(&[("a", "2")])).unwrap());
    assert_eq!(seen(dir.path())["a"], "2");
    let own = fs::read_dir(dir.path()).unwrap().filter(|entry| {
        let name = entry.as_ref().unwrap().file_name();
        name.as_encoded_bytes().starts_with(b"..")
    });
    assert_eq!(own.count(), 2, "the link and one directory");
}

#[test]
fn invalid_paths_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let long = "x".repeat(256);
    for path in ["", "/a", "../a", "a/../../b", "..a", ".", &long] {
        let error = put(dir.path(), &payload(&[(path, "")])).unwrap_err();
        assert!(error.to_string().starts_with("invalid path"), "{path:?}: {error}");
    }
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

/// A reader that resolves `..data` once never sees two versions.
#[test]
fn reader_never_sees_mixed_versions() {
    const FILES: [&str; 4] = ["a", "b", "c/d", "c/e"];
    let dir = tempfile::tempdir().unwrap();
    let version = |number: usize| -> Payload {
        let text = number.to_string();
        FILES.iter().map(|path| ((*path).to_owned(), file(&text))).collect()
    };
    put(dir.path(), &version(0)).unwrap();
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut whole = 0;
            while !is_over.load(Ordering::Relaxed) {
                let now = dir.path().join(fs::read_link(dir.path().join(DATA)).unwrap());
                let read: Option<Vec<String>> = FILES
                    .iter()
                    .map(|path| fs::read_to_string(now.join(path)).ok())
                    .collect();
                // Otherwise the directory was removed during the read.
                if let Some(read) = read {
                    assert!(read.iter().all(|text| *text == read[0]), "{read:?}");
                    whole += 1;
                }
            }
            whole
        });
        for number in 1..300 {
            put(dir.path(), &version(number)).unwrap();
        }
        is_over.store(true, Ordering::Relaxed);
        assert!(reader.join().unwrap() > 0);
    });
}

fn payloads() -> impl Strategy<Value = Vec<BTreeMap<String, String>>> {
    let path = "[ab](/[cd]){0,2}";
    let files = prop::collection::btree_map(path, "[xy]{0,2}", 0..6).prop_map(|files: BTreeMap<String, String>| {
        // A path cannot be both a file and a directory.
        let is_dir = |path: &String| files.keys().any(|other| other.starts_with(&format!("{path}/")));
        files
            .iter()
            .filter(|(path, _)| !is_dir(path))
            .map(|(path, data)| (path.clone(), data.clone()))
            .collect()
    });
    prop::collection::vec(files, 1..5)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn visible_files_equal_the_last_payload(versions in payloads()) {
        let dir = tempfile::tempdir().unwrap();
        for files in versions {
            let payload: Payload = files.iter().map(|(path, data)| (path.clone(), file(data))).collect();
            put(dir.path(), &payload).unwrap();
            prop_assert_eq!(seen(dir.path()), files);
            prop_assert!(!put(dir.path(), &payload).unwrap());
        }
    }
}
