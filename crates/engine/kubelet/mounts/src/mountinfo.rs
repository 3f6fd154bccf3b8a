//! Lookups in the mount table.

use std::path::{Component, Path, PathBuf};

pub(crate) use foundation::mountinfo::Mount;

use crate::VolumeError;

/// File systems whose server can be unreachable, or shared with other machines. `fuse` stands for all its subtypes.
const NETWORK_TYPES: [&str; 13] = [
    "9p", "afs", "autofs", "beegfs", "ceph", "cifs", "fuse", "gpfs", "lustre", "nfs", "nfs4", "smb3", "virtiofs",
];
/// Maximum number of symlinks in a path, as in Linux.
const LINKS_MAX: usize = 40;

/// Returns all mounts in mount order, so that a mount comes after the one it covers.
pub(crate) fn read() -> Result<Vec<Mount>, VolumeError> {
    foundation::mountinfo::read().map_err(VolumeError::io("read", foundation::mountinfo::FILE))
}

/// Returns the mounts at and below a path, in unmount order.
pub(crate) fn below<'a>(mounts: &'a [Mount], path: &'a Path) -> impl Iterator<Item = &'a Mount> + 'a {
    mounts.iter().rev().filter(move |mount| mount.point.starts_with(path))
}

/// Returns the topmost mount at exactly this path.
pub(crate) fn at<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    mounts.iter().rev().find(|mount| mount.point == path)
}

pub(crate) fn is_network(fs_type: &str) -> bool {
    NETWORK_TYPES.contains(&fs_type.split('.').next().unwrap_or_default())
}

/// Returns `path` with its symlinks resolved up to the network file system that it leads into, or `None` if it leads into
/// none. The file system itself is not accessed, because that blocks while its server is unreachable.
pub(crate) fn on_network(mounts: &[Mount], path: &Path) -> Option<PathBuf> {
    let (mut walked, mut rest, mut links) = (PathBuf::new(), std::path::absolute(path).ok()?, 0);
    while links <= LINKS_MAX {
        let mut components = rest.components();
        let next = components.next()?;
        let mut after = components.as_path().to_owned();
        match next {
            Component::Normal(name) => {
                walked.push(name);
                if at(mounts, &walked).is_some_and(|mount| is_network(&mount.fs_type)) {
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
            ..Mount::default()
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
        let mounts = foundation::mountinfo::parse(text);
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
}
