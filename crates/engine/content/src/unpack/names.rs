//! Path normalisation and whiteout detection for layer entries.

/// Whiteout names, as in [the
/// specification](https://github.com/opencontainers/image-spec/blob/main/layer.md#whiteouts).
const WHITEOUT: &[u8] = b".wh.";
const META: &[u8] = b".wh..wh.";
const OPAQUE: &[u8] = b".wh..wh..opq";

/// Normalises an archive path: relative to the root, without `.`, `..` or repeated slashes. Returns `None` if the path
/// escapes the root. The root itself is the empty path.
pub(crate) fn clean(path: &[u8]) -> Option<Vec<u8>> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in path.split(|byte| *byte == b'/') {
        match part {
            b"" | b"." => {}
            b".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    Some(parts.join(&b'/'))
}

/// Splits a normalised path into directory and file name.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None => (b"", path),
    }
}

/// Classification of a file name in a layer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NameKind<'a> {
    /// An ordinary name.
    Plain,
    /// An opaque whiteout: hides the lower layers' content of the containing directory.
    Opaque,
    /// A whiteout: hides this name in the lower layers.
    Whiteout(&'a [u8]),
    /// Storage driver (AUFS) metadata, which is not unpacked.
    Meta,
    /// A whiteout of an empty name, `.` or `..`.
    Invalid,
}

/// Classifies the last component of a path.
pub(crate) fn classify(name: &[u8]) -> NameKind<'_> {
    match name.strip_prefix(WHITEOUT) {
        None => NameKind::Plain,
        Some(_) if name == OPAQUE => NameKind::Opaque,
        Some(_) if name.starts_with(META) => NameKind::Meta,
        Some(b"" | b"." | b"..") => NameKind::Invalid,
        Some(hidden) => NameKind::Whiteout(hidden),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn paths_are_normalised_and_escapes_rejected() {
        for (path, cleaned) in [
            ("a/b", Some("a/b")),
            ("./a//b/", Some("a/b")),
            ("/etc/passwd", Some("etc/passwd")),
            ("a/./../b", Some("b")),
            ("./", Some("")),
            ("..", None),
            ("a/../../b", None),
            ("/../x", None),
        ] {
            assert_eq!(
                clean(path.as_bytes()),
                cleaned.map(|text| text.as_bytes().to_vec()),
                "{path}"
            );
        }
        assert_eq!(split(b"a/b/c"), (&b"a/b"[..], &b"c"[..]));
        assert_eq!(split(b"c"), (&b""[..], &b"c"[..]));
    }

    #[test]
    fn whiteout_names_are_classified() {
        assert_eq!(classify(b"file"), NameKind::Plain);
        assert_eq!(classify(b".wh.file"), NameKind::Whiteout(b"file"));
        assert_eq!(classify(b".wh..wh..opq"), NameKind::Opaque);
        assert_eq!(classify(b".wh..wh.plnk"), NameKind::Meta);
        for wrong in [&b".wh."[..], b".wh..", b".wh..."] {
            assert_eq!(classify(wrong), NameKind::Invalid);
        }
    }

    proptest! {
        #[test]
        fn normalised_path_stays_under_the_root(path in "[a./]{0,12}") {
            if let Some(cleaned) = clean(path.as_bytes()) {
                prop_assert_eq!(clean(&cleaned), Some(cleaned.clone()));
                let mut parts = cleaned.split(|byte| *byte == b'/');
                prop_assert!(cleaned.is_empty() || parts.all(|part| !part.is_empty() && part != b".." && part != b"."));
            }
        }
    }
}
