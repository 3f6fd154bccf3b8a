//! Tests of files with a format version.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use crate::versioned::{Error, Format, remove};

const FORMAT: Format = Format { version: 3 };

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Content {
    name: String,
}

fn decode(bytes: impl AsRef<[u8]>) -> Result<Content, Error> {
    FORMAT.decode(Path::new("file"), bytes.as_ref())
}

#[test]
fn file_is_written_privately_read_and_removed() {
    let home = tempfile::tempdir().unwrap();
    let (path, content) = (home.path().join("file"), Content { name: "a".into() });
    FORMAT.write(&path, &content).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), r#"{"version":3,"name":"a"}"#);
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(FORMAT.read(&path).unwrap(), Some(content));
    remove(&path).unwrap();
    assert_eq!(FORMAT.read::<Content>(&path).unwrap(), None);
    remove(&path).unwrap();
}

#[test]
fn inaccessible_file_is_neither_missing_nor_damaged() {
    let home = tempfile::tempdir().unwrap();
    let read = FORMAT.read::<Content>(home.path());
    assert!(matches!(read, Err(Error::Io { action: "read", .. })));
    assert!(matches!(remove(home.path()), Err(Error::Io { action: "remove", .. })));
}

#[test]
fn file_without_a_version_or_its_content_is_damaged() {
    for text in [
        "[4]",
        r#"{"name":"a"}"#,
        r#"{"version":"3","name":"a"}"#,
        r#"{"version":3}"#,
    ] {
        assert!(matches!(decode(text), Err(Error::Damaged { .. })), "{text}");
    }
}

#[test]
#[should_panic(expected = "left == right")]
fn fixture_with_an_unread_field_fails() {
    FORMAT.assert_fixture::<Content>(r#"{"name":"a","size":1,"version":3}"#);
}

proptest! {
    #[test]
    fn content_round_trips_and_any_truncation_is_damage(name: String, cut: prop::sample::Index) {
        let content = Content { name };
        let bytes = FORMAT.encode(&content).unwrap();
        assert_eq!(decode(&bytes).unwrap(), content);
        assert!(matches!(decode(&bytes[..cut.index(bytes.len())]), Err(Error::Damaged { .. })));
    }

    #[test]
    fn other_version_is_refused_with_any_content(other in prop_oneof![0..3u64, 4u64..], name in r#""a"|7|\[\]"#) {
        let read = decode(format!(r#"{{"name":{name},"version":{other}}}"#));
        assert!(matches!(read, Err(Error::Version { version, known: 3, .. }) if version == other));
    }
}
