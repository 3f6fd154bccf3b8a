//! Measurement, copy and comparison of directory trees that nobody writes to. Everything here blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, AtFlags, CWD, FileType, Mode, SeekFrom, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;

pub(crate) const BLOCK_BYTES: u64 = 4096;
const CHUNK_BYTES: u64 = 1 << 20;
/// The kernel's limit of an extended attribute's value, and of the list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;
/// Prefixes of the extended attributes that belong to a host or a file system, and not to the data.
const LOCAL_XATTRS: [&str; 5] = [
    "security.selinux",
    "security.evm",
    "system.nfs4_",
    "btrfs.",
    "trusted.SGI_",
];

/// The space that files take on a file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub bytes: u64,
    pub inodes: u64,
}

/// The way in which [`copy_selected`] treats an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Treatment {
    /// A file's content is written anew.
    Write,
    /// A file shares its extents with the original, if the file system has reflinks.
    Reflink,
    /// A file becomes a hard link to the original, so neither may ever change.
    Link,
    /// The entry is left out, with everything below it.
    Skip,
}

/// Visits `root` and everything below it, each directory before its entries, with paths relative to `root`.
pub fn walk(root: &Path, visit: &mut dyn FnMut(&Path, &Metadata) -> Result<()>) -> Result<()> {
    walk_except(root, &|_| false, visit)
}

fn walk_except(
    root: &Path,
    is_skipped: &dyn Fn(&Path) -> bool,
    visit: &mut dyn FnMut(&Path, &Metadata) -> Result<()>,
) -> Result<()> {
    let mut open = vec![PathBuf::new()];
    while let Some(relative) = open.pop() {
        if is_skipped(&relative) {
            continue;
        }
        let path = root.join(&relative);
        let mut step = || {
            let metadata = path.symlink_metadata()?;
            visit(&relative, &metadata)?;
            if metadata.is_dir() {
                for entry in fs::read_dir(&path)? {
                    open.push(relative.join(entry?.file_name()));
                }
            }
            anyhow::Ok(())
        };
        step().with_context(|| format!("at {:?}", Path::new("/").join(&relative)))?;
    }
    Ok(())
}

/// Returns the space that a copy of the tree needs, at least.
pub(crate) fn measure(root: &Path) -> Result<Usage> {
    let mut usage = Usage::default();
    let mut linked = BTreeSet::new();
    walk(root, &mut |_, metadata| {
        if !has_links(metadata) || linked.insert((metadata.dev(), metadata.ino())) {
            usage.inodes += 1;
            usage.bytes += metadata
                .len()
                .min(metadata.blocks() * 512)
                .next_multiple_of(BLOCK_BYTES);
        }
        Ok(())
    })?;
    Ok(usage)
}

fn has_links(metadata: &Metadata) -> bool {
    !metadata.is_dir() && metadata.nlink() > 1
}

/// Copies a tree into the empty directory `to`, with owners, modes, times, links, extended attributes and holes, and
/// syncs it.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    // It is opened first, because syncfs reports the write errors since then.
    let root = File::open(to)?;
    copy_selected(from, to, &|_| Treatment::Write)?;
    Ok(rustix::fs::syncfs(&root)?)
}

/// Copies a tree into the empty directory `to` with all attributes, and does not sync it. `treat` gets each relative path.
pub fn copy_selected(from: &Path, to: &Path, treat: &dyn Fn(&Path) -> Treatment) -> Result<()> {
    // The files must not inherit ACLs from the parent of `to`.
    for name in xattrs(to)?.keys() {
        rustix::fs::lremovexattr(to, name)?;
    }
    let mut first_links = BTreeMap::<(u64, u64), PathBuf>::new();
    let mut directories = Vec::new();
    let is_skipped = |relative: &Path| treat(relative) == Treatment::Skip;
    walk_except(from, &is_skipped, &mut |relative, metadata| {
        let source = from.join(relative);
        let target = to.join(relative);
        if metadata.is_dir() {
            if relative != Path::new("") {
                DirBuilder::new().mode(0o700).create(&target)?;
            }
            directories.push(relative.to_owned());
            return Ok(());
        }
        let treatment = treat(relative);
        if treatment == Treatment::Link {
            return Ok(fs::hard_link(&source, &target)?);
        }
        if has_links(metadata) {
            let first = first_links.entry((metadata.dev(), metadata.ino()));
            let first = first.or_insert_with(|| target.clone());
            if *first != target {
                return Ok(fs::hard_link(first, &target)?);
            }
        }
        match FileType::from_raw_mode(metadata.mode()) {
            FileType::RegularFile => drop(create_copy(&source, &target, treatment == Treatment::Reflink)?),
            FileType::Symlink => symlink(fs::read_link(&source)?, &target)?,
            kind => rustix::fs::mknodat(CWD, &target, kind, Mode::RUSR, metadata.rdev())?,
        }
        Ok(copy_attributes(&source, &target)?)
    })?;
    for relative in directories.iter().rev() {
        copy_attributes(&from.join(relative), &to.join(relative)).with_context(|| format!("at {relative:?}"))?;
    }
    Ok(())
}

/// Creates a file with the content of another, and returns it. Blocks of zeros become holes.
pub(crate) fn copy_file(from: &Path, to: &Path) -> io::Result<File> {
    create_copy(from, to, false)
}

fn create_copy(from: &Path, to: &Path, may_reflink: bool) -> io::Result<File> {
    let source = File::open(from)?;
    let target = File::options().write(true).create_new(true).mode(0o600).open(to)?;
    if may_reflink && rustix::fs::ioctl_ficlone(&target, &source).is_ok() {
        return Ok(target);
    }
    let length = source.metadata()?.len();
    let mut buffer = vec![0; length.min(CHUNK_BYTES) as usize];
    let mut offset = next_data(&source, 0, length)?;
    while offset < length {
        let chunk = &mut buffer[..(length - offset).min(CHUNK_BYTES) as usize];
        source.read_exact_at(chunk, offset)?;
        let mut start = 0;
        let mut end = 0;
        for block in chunk.chunks(BLOCK_BYTES as usize) {
            if block == &[0; BLOCK_BYTES as usize][..block.len()] {
                target.write_all_at(&chunk[start..end], offset + start as u64)?;
                start = end + block.len();
            }
            end += block.len();
        }
        target.write_all_at(&chunk[start..end], offset + start as u64)?;
        offset = next_data(&source, offset + end as u64, length)?;
    }
    target.set_len(length)?;
    Ok(target)
}

/// Returns the first offset from `offset` on that is not in a hole, or `length`.
fn next_data(file: &File, offset: u64, length: u64) -> io::Result<u64> {
    if offset >= length {
        return Ok(length);
    }
    match rustix::fs::seek(file, SeekFrom::Data(offset)) {
        Ok(found) => Ok(found.max(offset)),
        Err(Errno::NXIO) => Ok(length),
        Err(Errno::INVAL | Errno::NOTSUP) => Ok(offset),
        Err(error) => Err(error.into()),
    }
}

fn xattrs(path: &Path) -> io::Result<BTreeMap<OsString, Vec<u8>>> {
    let mut found = BTreeMap::new();
    match rustix::fs::llistxattr(path, &mut [0u8; 0][..]) {
        Ok(0) | Err(Errno::NOTSUP) => return Ok(found),
        listed => listed?,
    };
    let mut names = vec![0u8; XATTR_BYTES_MAX];
    let mut value = vec![0u8; XATTR_BYTES_MAX];
    let length = rustix::fs::llistxattr(path, &mut names[..])?;
    for name in names[..length].split(|byte| *byte == 0) {
        if !name.is_empty() && !LOCAL_XATTRS.iter().any(|prefix| name.starts_with(prefix.as_bytes())) {
            let name = OsStr::from_bytes(name);
            let length = rustix::fs::lgetxattr(path, name, &mut value[..])?;
            found.insert(name.to_owned(), value[..length].to_vec());
        }
    }
    Ok(found)
}

fn copy_attributes(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = source.symlink_metadata()?;
    // A change of the owner clears capabilities and the setuid bit, so it comes first.
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    for (name, value) in xattrs(source)? {
        rustix::fs::lsetxattr(target, &name, &value, XattrFlags::empty())?;
    }
    if !metadata.is_symlink() {
        fs::set_permissions(target, Permissions::from_mode(metadata.mode()))?;
    }
    let time = |tv_sec, nanos: i64| Timespec {
        tv_sec,
        tv_nsec: nanos as _,
    };
    let times = Timestamps {
        last_access: time(metadata.atime(), metadata.atime_nsec()),
        last_modification: time(metadata.mtime(), metadata.mtime_nsec()),
    };
    Ok(rustix::fs::utimensat(CWD, target, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Fails unless a synced copy has the entries, attributes and content of the original.
pub(crate) fn compare(original: &Path, copy: &Path) -> Result<()> {
    let mut entries = 0u64;
    walk(original, &mut |relative, metadata| {
        let source = original.join(relative);
        let target = copy.join(relative);
        let essentials = |of: &Metadata| (of.mode(), of.uid(), of.gid(), of.mtime(), of.rdev());
        ensure!(
            essentials(metadata) == essentials(&target.symlink_metadata()?) && xattrs(&source)? == xattrs(&target)?,
            "the attributes differ"
        );
        if metadata.is_file() {
            compare_files(&source, &target)?;
        } else if metadata.is_symlink() {
            ensure!(fs::read_link(&source)? == fs::read_link(&target)?, "the links differ");
        }
        entries += 1;
        Ok(())
    })?;
    walk(copy, &mut |_, _| {
        entries = entries.checked_sub(1).context("the copy has additional entries")?;
        Ok(())
    })
}

/// Fails unless a synced copy has the content of the original. The copy is read from its disk.
pub(crate) fn compare_files(original: &Path, copy: &Path) -> Result<()> {
    let source = File::open(original)?;
    let target = File::open(copy)?;
    let length = source.metadata()?.len();
    ensure!(length == target.metadata()?.len(), "the lengths differ");
    // Where the page cache cannot be dropped, it is what pods will read.
    let _ = rustix::fs::fadvise(&target, 0, None, Advice::DontNeed);
    let mut expected = vec![0; length.min(CHUNK_BYTES) as usize];
    let mut found = expected.clone();
    let mut offset = 0;
    loop {
        offset = next_data(&source, offset, length)?.min(next_data(&target, offset, length)?);
        if offset >= length {
            return Ok(());
        }
        let count = (length - offset).min(CHUNK_BYTES) as usize;
        source.read_exact_at(&mut expected[..count], offset)?;
        target.read_exact_at(&mut found[..count], offset)?;
        ensure!(expected[..count] == found[..count], "the contents differ");
        offset += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_keeps_attributes_links_and_holes_and_every_difference_is_found() {
        let home = tempfile::tempdir().unwrap();
        let from = home.path().join("from");
        fs::create_dir_all(from.join("dir")).unwrap();
        fs::write(from.join("dir/file"), "data").unwrap();
        fs::set_permissions(from.join("dir/file"), Permissions::from_mode(0o4750)).unwrap();
        fs::hard_link(from.join("dir/file"), from.join("link")).unwrap();
        symlink("/nowhere", from.join("symlink")).unwrap();
        rustix::fs::mknodat(CWD, from.join("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
        let sparse = File::create(from.join("sparse")).unwrap();
        sparse.write_all_at(b"end", 1 << 36).unwrap();
        // Not every file system has extended attributes.
        let _ = rustix::fs::lsetxattr(from.join("dir"), "user.key", b"value", XattrFlags::empty());
        assert_eq!(measure(&from).unwrap().inodes, 6);

        let overwrite = |path: PathBuf, offset| {
            let file = File::options().write(true).open(path).unwrap();
            let time = file.metadata().unwrap().modified().unwrap();
            file.write_all_at(b"x", offset).unwrap();
            file.set_modified(time).unwrap();
        };
        let faults: [&dyn Fn(&Path); 5] = [
            &|to| overwrite(to.join("sparse"), 1 << 36),
            &|to| overwrite(to.join("sparse"), 1 << 30),
            &|to| fs::remove_file(to.join("fifo")).unwrap(),
            &|to| fs::write(to.join("extra"), "").unwrap(),
            &|to| fs::set_permissions(to.join("link"), Permissions::from_mode(0o750)).unwrap(),
        ];
        for (index, fault) in faults.iter().enumerate() {
            let to = home.path().join(index.to_string());
            fs::create_dir(&to).unwrap();
            copy(&from, &to).unwrap();
            compare(&from, &to).unwrap();
            assert_eq!(to.join("link").metadata().unwrap().nlink(), 2);
            assert!(measure(&to).unwrap().bytes < 1 << 20);
            fault(&to);
            assert!(compare(&from, &to).is_err(), "fault {index}");
        }
    }

    proptest::proptest! {
        #[test]
        fn file_with_zeros_is_copied_exactly(runs in proptest::collection::vec((0..2u8, 0..9000usize), 0..6)) {
            let home = tempfile::tempdir().unwrap();
            let content = Vec::from_iter(runs.into_iter().flat_map(|(byte, count)| vec![byte; count]));
            fs::write(home.path().join("a"), &content).unwrap();
            copy_file(&home.path().join("a"), &home.path().join("b")).unwrap();
            assert!(fs::read(home.path().join("b")).unwrap() == content);
        }
    }
}
