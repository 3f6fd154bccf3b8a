//! Detection of a path whose file system is listed in `/etc/fstab`, but is not mounted.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use foundation::{input, mountinfo};

use crate::VolumeError;

const FILE: &str = "/etc/fstab";

/// The file systems that a volume needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// The one that holds its path.
    Own,
    /// Also those below its path that may be mounted late, which the container would never see.
    Nested,
}

/// Fails while a volume's path is an empty mount point, on which a container would stay for good. Blocks.
pub(crate) fn require_mounted(path: &Path, needs: Needs) -> Result<(), VolumeError> {
    let Ok(table) = input::read(FILE, input::MIB) else {
        return Ok(());
    };
    let mounts = crate::mountinfo::read()?;
    // The share is mounted, and looking at it would block while its server is unreachable.
    if crate::mountinfo::on_network(&mounts, path).is_some() {
        return Ok(());
    }
    let mounted = Vec::from_iter(mounts.into_iter().map(|mount| mount.point));
    let mut missing = find_unmounted(&table, path, &mounted);
    if missing.is_none() && needs == Needs::Nested {
        missing = find_late_below(&table, path, &mounted);
    }
    missing.map_or(Ok(()), |point| {
        Err(VolumeError::Invalid(format!(
            "{} needs {}, which is in {FILE} but is not mounted: mount it, or remove its line",
            path.display(),
            point.display()
        )))
    })
}

/// Returns the mount point above the absolute `path` on which nothing is mounted, if there is one. Blocks.
pub fn unmounted_above(path: &Path) -> Option<PathBuf> {
    let table = input::read(FILE, input::MIB).ok()?;
    let mounted = Vec::from_iter(mountinfo::read().ok()?.into_iter().map(|mount| mount.point));
    find_unmounted(&table, path, &mounted)
}

fn find_unmounted(table: &[u8], path: &Path, mounted: &[PathBuf]) -> Option<PathBuf> {
    let resolved = resolve(path);
    // Other mount points are not resolved, because the server of one may be unreachable.
    let above = entries(table)
        .map(|entry| entry.point)
        .filter(|point| path.starts_with(point) || resolved.starts_with(point));
    let mut above = above.map(|point| resolve(&point));
    // A mount between the point and the path provides the data just as well.
    above.find(|point| {
        resolved.starts_with(point)
            && !mounted
                .iter()
                .any(|other| other.starts_with(point) && resolved.starts_with(other))
    })
}

/// Resolves the symbolic links in the part of a path that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = path
        .ancestors()
        .find_map(|known| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?)));
    resolved.map_or_else(|| path.to_owned(), |resolved| resolved.components().collect())
}

/// Returns a mount point below `path` that is still awaited. Whoever mounts the host's root does not want one disk.
fn find_late_below(table: &[u8], path: &Path, mounted: &[PathBuf]) -> Option<PathBuf> {
    let resolved = Some(resolve(path)).filter(|resolved| resolved.parent().is_some())?;
    let late = entries(table)
        .filter(|entry| entry.may_be_late)
        .map(|entry| entry.point);
    late.filter(|point| point.starts_with(path) || point.starts_with(&resolved))
        .filter(|point| point != path && *point != resolved)
        .find(|point| !mounted.contains(point) && !mounted.contains(&resolve(point)))
}

/// A line of the table.
struct Entry {
    point: PathBuf,
    /// True if it is mounted at boot, but services may start before it.
    may_be_late: bool,
}

/// Parses a table in the format of fstab(5), except the root.
fn entries(table: &[u8]) -> impl Iterator<Item = Entry> {
    table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|source| !source.starts_with(b"#"))?;
        let point = unescape(fields.next()?);
        let fs_type = String::from_utf8_lossy(fields.next().unwrap_or_default());
        let options = String::from_utf8_lossy(fields.next().unwrap_or_default());
        let has = |wanted: &str| options.split(',').any(|option| option == wanted);
        let is_awaited = has("nofail") || has("_netdev") || crate::mountinfo::is_network(&fs_type);
        let may_be_late = is_awaited && !has("noauto");
        (point.is_absolute() && point.parent().is_some()).then_some(Entry { point, may_be_late })
    })
}

fn unescape(mut rest: &[u8]) -> PathBuf {
    let mut bytes = Vec::new();
    while let Some((&first, after)) = rest.split_first() {
        let digits = after.get(..3).filter(|_| first == b'\\');
        let escaped = digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(escaped.unwrap_or(first));
        rest = &after[if escaped.is_some() { 3 } else { 0 }..];
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_below_an_unused_mount_point_is_reported() {
        let table =
            b"UUID=1 / ext4 defaults\n#a /no/old nfs\n/swap none swap sw\n\n nas:/b\t/no/my\\040nas/ nfs nofail\n";
        for (path, mounted, expected) in [
            ("/no/my nas/volumes", "/", Some("/no/my nas")),
            ("/no/my nas", "/no", Some("/no/my nas")),
            ("/no/my nas/volumes", "/no/my nas", None),
            ("/no/my nas/volumes", "/no/my nas/volumes", None),
            ("/no/my nas2", "/", None),
            ("/no/old/volumes", "/x", None),
        ] {
            let found = find_unmounted(table, Path::new(path), &[mounted.into()]);
            assert_eq!(found.as_deref(), expected.map(Path::new), "{path} {mounted}");
        }
    }

    #[test]
    fn parent_directory_waits_only_for_mounts_that_are_on_their_way() {
        let table =
            b"nas:/a /no/mnt/nas nfs4 ro\nUUID=1 /no/media/usb ext4 nofail,noauto\nUUID=2 /no/srv/b xfs nofail\n";
        for (path, mounted, expected) in [
            ("/no/mnt", "/", Some("/no/mnt/nas")),
            ("/no/mnt", "/no/mnt/nas", None),
            ("/no/srv", "/", Some("/no/srv/b")),
            ("/no/media", "/", None),
            ("/", "/", None),
        ] {
            let found = find_late_below(table, Path::new(path), &[mounted.into()]);
            assert_eq!(found.as_deref(), expected.map(Path::new), "{path} {mounted}");
        }
    }

    proptest::proptest! {
        #[test]
        fn escaped_mount_point_is_found_after_any_text(noise: Vec<u8>, name in "[a-z \t\\\\]{1,12}") {
            let escaped = name.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011");
            let table = [noise, format!("\nsource /{escaped} nfs").into_bytes()].concat();
            assert_eq!(entries(&table).last().map(|entry| entry.point), Some(PathBuf::from(format!("/{name}"))));
        }
    }
}
