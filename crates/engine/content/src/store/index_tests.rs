//! Tests of the stored format of the image records.

use std::fs;

use serde_json::Value;

use super::*;
use crate::store::Store;

/// Written by release 0.3.0 after one import, in a user namespace.
const UNVERSIONED: &str = include_str!("../../fixtures/images-0.3.0.json");
/// The same image, with every field of version 1.
const VERSION_1: &str = include_str!("../../fixtures/images-1.json");

/// Asserts that every field of `old` has the same value in `new`.
fn assert_extends(new: &Value, old: &Value) {
    match old.as_object() {
        Some(fields) => fields
            .iter()
            .for_each(|(name, old)| assert_extends(new.get(name).expect(name), old)),
        None => assert_eq!(new, old),
    }
}

#[test]
fn fixtures_open_whole() {
    FORMAT.assert_fixture::<Records>(VERSION_1);
    for fixture in [UNVERSIONED, VERSION_1] {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let records: Records = serde_json::from_str(fixture).unwrap();
        for digest in records.needed_blobs().keys() {
            fs::write(store.blobs.path(digest), "").unwrap();
        }
        fs::create_dir(store.layer(3)).unwrap();
        fs::write(dir.path().join(FILE), fixture).unwrap();
        store.userxattr = true;
        store.recover().unwrap();
        let saved: Value = serde_json::from_slice(&fs::read(dir.path().join(FILE)).unwrap()).unwrap();
        assert_extends(&saved, &fixture.parse().unwrap());
        assert_eq!(saved["version"], 1);
        assert!(store.layer(3).is_dir());
    }
}

/// 0.3.0 ignores unknown fields, so it reads any file that has its own fields in their old form.
#[test]
fn version_1_only_adds_fields_to_the_format_of_0_3_0() {
    assert_extends(&VERSION_1.parse().unwrap(), &UNVERSIONED.parse().unwrap());
}

#[test]
fn newer_version_is_refused_unless_the_copy_shows_damage() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let newer = r#"{"version":2}"#;
    fs::write(&path, newer).unwrap();
    let error = load(dir.path(), |_| true).unwrap_err();
    assert!(error.to_string().contains("format version 2"), "{error}");
    assert_eq!(fs::read_to_string(&path).unwrap(), newer);

    let records: Records = serde_json::from_str(VERSION_1).unwrap();
    save(dir.path(), &records).unwrap();
    fs::write(&path, VERSION_1.replace(r#""version": 1"#, r#""version": 3"#)).unwrap();
    assert_eq!(load(dir.path(), |_| true).unwrap(), (records, false));
}
