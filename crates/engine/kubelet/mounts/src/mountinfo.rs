//! Parser of `/proc/self/mountinfo`.
//!
//! A missed mount would let a removal enter it. The procfs crate is therefore not used: it leaves the octal escapes in
//! mount points, and rejects the whole table if one line is not UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};

use crate::VolumeError;

const FILE: &str = "/proc/self/mountinfo";
/// File systems whose server can be unreachable, or shared with other machines. `fuse` stands for all its subtypes.
const NETWORK_TYPES: [&str; 13] = [
    "9p", "afs", "autofs", "beegfs", "ceph", "cifs", "fuse", "gpfs", "lustre", "nfs", "nfs4", "smb3", "virtiofs",
];
/// Maximum number of symlinks in a path, as in Linux.
const LINKS_MAX: usize = 40;

/// One mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mount {
    pub point: PathBuf,
    pub fs_type: String,
}

/// Returns all mounts in mount order, so that a mount comes after the one it covers.
pub(crate) fn read() -> Result<Vec<Mount>, VolumeError> {
    let text = std::fs::read(FILE).map_err(VolumeError::io("read", FILE))?;
    Ok(parse(&text))
}

/// Parses mountinfo, skipping malformed lines.
fn parse(text: &[u8]) -> Vec<Mount> {
    text.split(|byte| *byte == b'\n').filter_map(line).collect()
}

/// Parses one line. The mount point is the fifth field; options and tags follow up to a `-`, and then the filesystem
/// type.
fn line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|byte| *byte == b' ');
    let point = fields.nth(4)?;
    let fs_type = fields.skip_while(|field| *field != b"-").nth(1)?;
    Some(Mount {
        point: PathBuf::from(OsString::from_vec(unescape(point))),
        fs_type: String::from_utf8_lossy(fs_type).into_owned(),
    })
}

/// Decodes the octal escapes that the kernel uses for space, tab, newline and backslash.
fn unescape(field: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(field.len());
    let mut rest = field;
    while let Some((first, after)) = rest.split_first() {
        let digits = after.get(..3).filter(|_| *first == b'\\');
        let value = digits.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 8).ok());
        match value {
            Some(value) => {
                out.push(value);
                rest = &after[3..];
            }
            None => {
                out.push(*first);
                rest = after;
            }
        }
    }
    out
}

/// Returns the mounts at and below a path, in unmount order.
pub(crate) fn below<'a>(mounts: &'a [Mount], path: &'a Path) -> impl Iterator<Item = &'a Mount> + 'a {
    mounts.iter().rev().filter(move |mount| mount.point.starts_with(path))
}

/// Returns the topmost mount at exactly this path.
pub(crate) fn at<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    mounts.iter().rev().find(|mount| mount.point == path)
}

/// Returns `path` with its symlinks resolved up to the network file system that it leads into, or `None` if it leads into
/// none. The file system itself is not accessed, because that blocks while its server is unreachable.
pub(crate) fn on_network(mounts: &[Mount], path: &Path) -> Option<PathBuf> {
    let is_network = |mount: &Mount| NETWORK_TYPES.contains(&mount.fs_type.split('.').next().unwrap_or_default());
    let (mut walked, mut rest, mut links) = (PathBuf::new(), std::path::absolute(path).ok()?, 0);
    while links <= LINKS_MAX {
        let mut components = rest.components();
        let next = components.next()?;
        let mut after = components.as_path().to_owned();
        match next {
            Component::Normal(name) => {
                walked.push(name);
                if at(mounts, &walked).is_some_and(is_network) {
                    walked.extend(after.components());
                    return Some(walked);
                }
                if let Ok(target) = std::fs::read_link(&walked) {
                    walked.pop();
                    (after, links) = (target.join(after), links + 1);
                }
            }
            Component::RootDir => walked = "/".into(),
            Component::ParentDir => _ = walked.pop(),
            Component::CurDir | Component::Prefix(_) => {}
        }
        rest = after;
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn network_file_systems_are_found_through_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        std::fs::create_dir(top.join("disk")).unwrap();
        for (link, target) in [
            ("disk/up", "../nas".into()),
            ("abs", top.join("s3")),
            ("loop", "loop".into()),
        ] {
            std::os::unix::fs::symlink::<PathBuf, _>(target, top.join(link)).unwrap();
        }
        let mounts = [("nas", "nfs4"), ("s3", "fuse.rclone"), ("disk", "fuseblk")].map(|(point, fs_type)| Mount {
            point: top.join(point),
            fs_type: fs_type.into(),
        });
        for (path, expected) in [
            ("nas", Some("nas")),
            ("disk/up/a/b", Some("nas/a/b")),
            ("abs/a", Some("s3/a")),
            ("disk/a", None),
            ("nas2/a", None),
            ("loop/a", None),
        ] {
            assert_eq!(
                on_network(&mounts, &top.join(path)),
                expected.map(|path| top.join(path)),
                "{path}"
            );
        }
    }

    #[test]
    fn mount_points_and_types_are_parsed() {
        let text = b"21 1 8:1 / / rw,relatime shared:1 - ext4 /dev/root rw\n\
            30 21 0:25 / /var/lib/a\\040b rw - tmpfs tmpfs rw,size=1k\n\
            31 30 0:26 /x /var/lib/a\\040b/c ro master:1 propagate_from:2 - nfs4 s:/x rw\n\
            nonsense\n";
        let mounts = parse(text);
        let points: Vec<_> = mounts
            .iter()
            .map(|mount| (mount.point.to_str().unwrap(), mount.fs_type.as_str()))
            .collect();
        assert_eq!(
            points,
            [("/", "ext4"), ("/var/lib/a b", "tmpfs"), ("/var/lib/a b/c", "nfs4")]
        );
        let undone: Vec<_> = below(&mounts, Path::new("/var/lib"))
            .map(|mount| mount.fs_type.as_str())
            .collect();
        assert_eq!(undone, ["nfs4", "tmpfs"]);
        assert_eq!(at(&mounts, Path::new("/var/lib/a b")).unwrap().fs_type, "tmpfs");
        assert!(at(&mounts, Path::new("/var")).is_none());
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

    proptest! {
        #[test]
        fn parse_never_panics(text: Vec<u8>) {
            parse(&text);
        }

        #[test]
        fn octal_escapes_are_decoded(name in "[a-z \t\n\\\\]{0,20}") {
            let escaped: String = name.chars().map(|c| match c {
                ' ' | '\t' | '\n' | '\\' => format!("\\{:03o}", c as u32),
                c => c.to_string(),
            }).collect();
            prop_assert_eq!(unescape(escaped.as_bytes()), name.into_bytes());
        }
    }
}
