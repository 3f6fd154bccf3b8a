//! Detection of a path whose file system is listed in `/etc/fstab`, but is not mounted.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use foundation::{input, mountinfo};

/// Returns the mount point above the absolute `path` on which nothing is mounted, if there is one. Blocks.
pub(crate) fn unmounted_above(path: &Path) -> Option<PathBuf> {
    let table = input::read("/etc/fstab", input::MIB).ok()?;
    let mounted = Vec::from_iter(mountinfo::read().ok()?.into_iter().map(|mount| mount.point));
    find_unmounted(&table, path, &mounted)
}

fn find_unmounted(table: &[u8], path: &Path, mounted: &[PathBuf]) -> Option<PathBuf> {
    let resolved = resolve(path);
    // Other mount points are not resolved, because the server of one may be unreachable.
    let above = mount_points(table).filter(|point| path.starts_with(point) || resolved.starts_with(point));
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

/// Returns the mount points of a table in the format of fstab(5), except the root.
fn mount_points(table: &[u8]) -> impl Iterator<Item = PathBuf> {
    table.split(|byte| *byte == b'\n').filter_map(|line| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        fields.next().filter(|source| !source.starts_with(b"#"))?;
        let point = unescape(fields.next()?);
        (point.is_absolute() && point.parent().is_some()).then_some(point)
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

    proptest::proptest! {
        #[test]
        fn escaped_mount_point_is_found_after_any_text(noise: Vec<u8>, name in "[a-z \t\\\\]{1,12}") {
            let escaped = name.replace('\\', "\\134").replace(' ', "\\040").replace('\t', "\\011");
            let table = [noise, format!("\nsource /{escaped} nfs").into_bytes()].concat();
            assert_eq!(mount_points(&table).last(), Some(PathBuf::from(format!("/{name}"))));
        }
    }
}
