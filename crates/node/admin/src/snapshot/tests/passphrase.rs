//! Passphrase files.

use anyhow::Result;

use crate::snapshot::Passphrase;

fn read(content: &[u8]) -> Result<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), content).unwrap();
    Passphrase::read(file.path()).map(|passphrase| passphrase.text().to_owned())
}

#[test]
fn bom_and_line_endings_are_stripped_and_invalid_files_rejected() {
    for saved in ["a b", "a b\n", "a b\r\n", "\u{feff}a b\r\n\r\n"] {
        assert_eq!(read(saved.as_bytes()).unwrap(), "a b");
    }
    assert_eq!(read(b"\xff\xfe#\0 \0\xe9\0\r\0\n\0").unwrap(), "# é");
    for (saved, fault) in [
        (&b" \n"[..], "empty"),
        (b"a\0b\0", "UTF-8"),
        (b"caf\xe9", "UTF-8"),
        (&[b'a'; 5000], "longer"),
    ] {
        assert!(read(saved).unwrap_err().to_string().contains(fault));
    }
}
