//! Parser of `/proc/PID/mountinfo`. See proc_pid_mountinfo(5).
//!
//! Paths keep their exact bytes, because a missed mount would let a removal enter it. The procfs crate is therefore not
//! used: it leaves the octal escapes in mount points, and rejects the whole table if one line is not UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::{fs, io};

/// The mount table of this process.
pub const FILE: &str = "/proc/self/mountinfo";

/// One mount.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Mount {
    /// The mount id, which `mnt_id` in `/proc/PID/fdinfo` refers to.
    pub id: u32,
    /// The major and minor number of the superblock's device.
    pub device: (u32, u32),
    /// The mounted directory, relative to the root of its file system.
    pub root: PathBuf,
    /// The mount point, as a canonical path.
    pub point: PathBuf,
    /// True if the mount has shared propagation.
    pub is_shared: bool,
    /// The file system type with its subtype, such as `fuse.rclone`.
    pub fs_type: String,
    /// The comma-separated superblock options. They keep their escapes, and invalid UTF-8 is replaced.
    pub super_options: String,
}

/// Returns the mounts of this process in mount order, so that a mount comes after the one it covers.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read(FILE)?))
}

/// Parses a mount table, skipping malformed lines.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

/// Parses `ID PARENT DEVICE ROOT POINT OPTIONS [TAG...] - TYPE SOURCE SUPER_OPTIONS`. The source can be empty.
fn parse_line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|byte| *byte == b' ');
    let id = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
    let (major, minor) = str::from_utf8(fields.nth(1)?).ok()?.split_once(':')?;
    let device = (major.parse().ok()?, minor.parse().ok()?);
    let root = unescape(fields.next()?);
    let point = unescape(fields.next()?);
    let mut is_shared = false;
    for tag in fields.by_ref().skip(1).take_while(|field| *field != b"-") {
        is_shared |= tag.starts_with(b"shared:");
    }
    let fs_type = String::from_utf8_lossy(fields.next()?).into_owned();
    let super_options = String::from_utf8_lossy(fields.nth(1).unwrap_or_default()).into_owned();
    Some(Mount {
        id,
        device,
        root,
        point,
        is_shared,
        fs_type,
        super_options,
    })
}

/// Decodes the octal escapes that the kernel uses for space, tab, newline and backslash.
fn unescape(mut rest: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(rest.len());
    loop {
        match rest {
            [
                b'\\',
                high @ b'0'..=b'3',
                middle @ b'0'..=b'7',
                low @ b'0'..=b'7',
                after @ ..,
            ] => {
                bytes.push((*high - b'0') * 64 + (*middle - b'0') * 8 + (*low - b'0'));
                rest = after;
            }
            [byte, after @ ..] => {
                bytes.push(*byte);
                rest = after;
            }
            [] => return OsString::from_vec(bytes).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn fields_are_parsed_and_malformed_lines_are_skipped() {
        let mounts = parse(
            b"nonsense\n\
            20 1 8:1 / /no/separator rw shared:1\n\
            31 30 0:26 /x /a\\040b ro master:1 shared:2 - nfs4 s:/x rw,vers=4\n",
        );
        let expected = Mount {
            id: 31,
            device: (0, 26),
            root: "/x".into(),
            point: "/a b".into(),
            is_shared: true,
            fs_type: "nfs4".into(),
            super_options: "rw,vers=4".into(),
        };
        assert_eq!(mounts, [expected]);
    }

    #[test]
    fn mount_points_keep_bytes_that_are_not_utf8() {
        let mounts = parse(b"30 21 0:25 /\xfe /a\xff\\134040 rw - tmpfs \xfd rw\n31 21 0:26 / /b rw - tmpfs  rw\n");
        let points: Vec<_> = mounts
            .into_iter()
            .map(|mount| mount.point.into_os_string().into_vec())
            .collect();
        assert_eq!(points, [b"/a\xff\\040".to_vec(), b"/b".to_vec()]);
    }

    #[test]
    fn only_complete_escapes_are_decoded() {
        assert_eq!(unescape(br"/a\040b\134c"), Path::new(r"/a b\c"));
        assert_eq!(unescape(br"/plain\0"), Path::new(r"/plain\0"));
        assert_eq!(unescape(br"/a\400\089"), Path::new(r"/a\400\089"));
    }

    #[test]
    fn own_mount_table_lists_proc() {
        assert!(read().unwrap().iter().any(|mount| mount.fs_type == "proc"));
    }

    /// Escapes a field as the kernel does.
    fn escape(field: &[u8]) -> Vec<u8> {
        let escaped = field.iter().flat_map(|&byte| match byte {
            b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
            _ => vec![byte],
        });
        escaped.collect()
    }

    /// Any bytes, with a bias towards those that have a meaning in the format.
    fn field() -> impl Strategy<Value = Vec<u8>> {
        let special = proptest::sample::select(b" \t\n\r\\-/0134".to_vec());
        vec(prop_oneof![any::<u8>(), special], 0..12)
    }

    proptest! {
        #[test]
        fn parse_never_panics(fields in vec(field(), 0..30)) {
            parse(&fields.concat());
        }

        #[test]
        fn mount_table_round_trips(rows in vec((field(), field(), field(), any::<bool>()), 0..6)) {
            let (mut table, mut expected) = (Vec::<u8>::new(), Vec::<Mount>::new());
            for (root, point, source, is_shared) in rows {
                let tags = if is_shared { " shared:7 master:1" } else { "" };
                table.extend(b"30 21 0:25 ");
                table.extend(escape(&root));
                table.push(b' ');
                table.extend(escape(&point));
                table.extend(format!(" rw{tags} - tmpfs ").into_bytes());
                table.extend(escape(&source));
                table.extend(b" rw,size=1k\n");
                expected.push(Mount {
                    id: 30,
                    device: (0, 25),
                    root: OsString::from_vec(root).into(),
                    point: OsString::from_vec(point).into(),
                    is_shared,
                    fs_type: "tmpfs".into(),
                    super_options: "rw,size=1k".into(),
                });
            }
            prop_assert_eq!(parse(&table), expected);
        }
    }
}
