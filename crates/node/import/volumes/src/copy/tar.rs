//! Incremental copy with tar, for containers, which seldom have rsync.
//!
//! Each batch is unpacked into an empty directory, which GNU tar does not leave. Only the listed entries move from there
//! into the copy, whose directories are made here, so that no write follows a symlink.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use foundation::input;
use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, lgetxattr, llistxattr, lremovexattr, lsetxattr, utimensat,
};

use super::listing::{Checksums, Entry, Listing, checksums, list};
use super::meter::{Meter, require_space};
use super::shell::{Shell, output, program, stream};
use super::staging::remove;

/// An interruption loses at most one batch.
const BATCH_BYTES: u64 = 256 << 20;
const BATCH_ENTRIES_MAX: usize = 10_000;
const XATTR_BYTES_MAX: usize = 64 << 10;
const GNU_OPTIONS: &str = "--format=posix --sparse --xattrs --acls --no-unquote";

/// Brings `data` up to date, and describes a difference that remains. `work` takes temporary files.
pub(crate) async fn copy(
    source: &Shell,
    work: &Path,
    data: &Path,
    newest_change: &mut Option<String>,
    meter: &mut Meter<'_>,
) -> Result<Option<String>> {
    let local = Shell::local(data);
    ensure!(has_gnu_tar(&local).await?, "this machine has no GNU tar: install it");
    let options = if has_gnu_tar(source).await? { GNU_OPTIONS } else { "" };
    if options.is_empty() {
        meter.say("warning: the container has no GNU tar, so extended attributes and ACLs are not copied");
    }
    let (listing, sums) = (list(source).await?, checksums(source).await?);
    // The first name of a file is transferred, and the others are linked to it.
    let (mut originals, mut links) = (BTreeMap::new(), BTreeMap::new());
    for (path, entry) in listing.iter().filter(|(_, entry)| !entry.kind().is_dir()) {
        let original = *originals.entry(entry.inode).or_insert(path);
        links.extend((original != path).then_some((path, original)));
    }
    // Only the ctime shows a change of extended attributes.
    let is_reusable = |path: &Path, entry: &Entry| {
        originals.get(&entry.inode).is_some_and(|original| *original == path)
            && newest_change.as_ref().is_none_or(|newest| entry.changed <= *newest)
    };
    let kept = prune(&local, &listing, &sums, &is_reusable).await?;
    let wanted = listing
        .iter()
        .filter(|(path, _)| !kept.contains_key(*path) && !links.contains_key(path));
    let wanted: Vec<(&Path, &Entry)> = wanted.map(|(path, entry)| (path.as_path(), entry)).collect();
    let fetch = Fetch {
        source,
        options,
        work,
        data,
        total_bytes: wanted
            .iter()
            .fold(0, |sum, (_, entry)| content_bytes(entry).saturating_add(sum)),
    };
    let complaint = fetch.all(&wanted, meter).await?;
    for (link, original) in links {
        if data.join(original).symlink_metadata().is_ok() {
            fs::hard_link(data.join(original), data.join(link))?;
        }
    }
    for (path, entry) in listing.iter().filter(|(_, entry)| entry.kind().is_dir()) {
        set_metadata(&data.join(path), entry)?;
    }
    meter.say("comparing checksums");
    let (copied, copied_sums, after) = (list(&local).await?, checksums(&local).await?, list(source).await?);
    *newest_change = listing.values().map(|entry| entry.changed.clone()).max();
    let stamp = |entry: &Entry| (entry.portable(), entry.changed.clone());
    if let Some(path) = listing
        .keys()
        .chain(after.keys())
        .rfind(|path| listing.get(*path).map(stamp) != after.get(*path).map(stamp))
    {
        return Ok(Some(format!("{} changed", path.display())));
    }
    for (path, entry) in &listing {
        let is_equal =
            copied.get(path).map(Entry::portable) == Some(entry.portable()) && copied_sums.get(path) == sums.get(path);
        ensure!(
            is_equal,
            "the copy of {} differs from the source{complaint}: repeat the command",
            path.display()
        );
    }
    Ok(None)
}

async fn has_gnu_tar(shell: &Shell) -> Result<bool> {
    Ok(shell.text("tar --version 2>&1; true").await?.contains("GNU tar"))
}

fn content_bytes(entry: &Entry) -> u64 {
    if entry.kind().is_file() {
        entry.size.min(entry.allocated_bytes)
    } else {
        0
    }
}

/// Removes everything from the copy but the source's directories and unchanged files, and returns those files.
async fn prune(
    local: &Shell,
    listing: &Listing,
    sums: &Checksums,
    is_reusable: &(dyn Fn(&Path, &Entry) -> bool + Sync),
) -> Result<Listing> {
    let (mut kept, mut inodes, own_sums) = (Listing::new(), BTreeSet::new(), checksums(local).await?);
    for (path, own) in list(local).await?.into_iter().rev() {
        let is_equal = |entry: &Entry| entry.portable() == own.portable() && own_sums.get(&path) == sums.get(&path);
        match listing.get(&path) {
            Some(entry) if own.kind().is_dir() && entry.kind().is_dir() => {}
            Some(entry)
                if own.kind().is_file() && is_equal(entry) && is_reusable(&path, entry) && inodes.insert(own.inode) =>
            {
                kept.insert(path, own);
            }
            _ if own.kind().is_dir() => fs::remove_dir_all(local.directory.join(path))?,
            _ => fs::remove_file(local.directory.join(path))?,
        }
    }
    Ok(kept)
}

struct Fetch<'a> {
    source: &'a Shell,
    options: &'a str,
    work: &'a Path,
    data: &'a Path,
    total_bytes: u64,
}

impl Fetch<'_> {
    /// Transfers entries, and returns any complaint of the source's tar, which is harmless if a file has only vanished.
    async fn all(&self, mut wanted: &[(&Path, &Entry)], meter: &mut Meter<'_>) -> Result<String> {
        require_space(self.work, self.total_bytes)?;
        let (incoming, mut complaint) = (self.work.canonicalize()?.join("incoming"), String::new());
        while !wanted.is_empty() {
            let (mut count, mut bytes) = (0, 0u64);
            while count < wanted.len().min(BATCH_ENTRIES_MAX) && bytes < BATCH_BYTES {
                bytes = bytes.saturating_add(content_bytes(wanted[count].1));
                count += 1;
            }
            let (batch, rest) = wanted.split_at(count);
            remove(&incoming)?;
            fs::create_dir(&incoming)?;
            complaint = self.unpack(batch, &incoming, meter).await?.unwrap_or(complaint);
            for (path, entry) in batch {
                self.place(&incoming, path, entry)
                    .await
                    .with_context(|| format!("failed to store {}", path.display()))?;
            }
            meter.copied_bytes = meter.copied_bytes.saturating_add(bytes);
            wanted = rest;
        }
        remove(&incoming).map(|()| complaint)
    }

    async fn unpack(
        &self,
        batch: &[(&Path, &Entry)],
        incoming: &Path,
        meter: &mut Meter<'_>,
    ) -> Result<Option<String>> {
        let (names, errors) = (self.work.join("names"), self.work.join("errors"));
        fs::write(
            &names,
            Vec::from_iter(batch.iter().map(|(path, _)| path.as_os_str().as_bytes())).join(&0),
        )?;
        // xargs exits with 123 if tar has met a file that changed or vanished.
        let mut sender = self
            .source
            .command(&format!("xargs -0 tar -cf - --no-recursion {}", self.options));
        sender.stdin(File::open(&names)?);
        let (reader, mut writer) = std::io::pipe()?;
        let mut receiver = program("tar")
            .args([
                "-xpf",
                "-",
                "--ignore-zeros",
                "--numeric-owner",
                "--acls",
                "--warning=no-timestamp",
            ])
            .args(["--xattrs", "--xattrs-include=*", "--xattrs-exclude=security.selinux"])
            .current_dir(incoming)
            .stdin(reader)
            .stdout(Stdio::null())
            .stderr(File::create(&errors)?)
            .spawn()?;
        let mut done = meter.copied_bytes;
        let sent = stream(sender, &mut |chunk| {
            done = done.saturating_add(chunk.len() as u64);
            meter.tick(incoming, done, done.saturating_mul(100) / self.total_bytes.max(1))?;
            writer.write_all(chunk).context("tar stopped unpacking")
        })
        .await;
        drop(writer);
        let (status, sent) = (receiver.wait().await?, sent?);
        sent.require(&[0, 123]).context("failed to read from the pod")?;
        // tar only warns of an attribute that it cannot set.
        let errors = String::from_utf8_lossy(&input::read(&errors, input::FILE_BYTES_MAX)?)
            .lines()
            .next()
            .unwrap_or_default()
            .to_owned();
        ensure!(
            status.success() && errors.is_empty(),
            "failed to unpack the files ({errors}): repeat the command to resume"
        );
        Ok((sent.code != Some(0)).then(|| format!(" ({})", sent.errors)))
    }

    /// Moves an unpacked entry into the copy. One that has vanished or changed its type is left to the comparison.
    async fn place(&self, incoming: &Path, path: &Path, entry: &Entry) -> Result<()> {
        let (from, to) = (incoming.join(path), self.data.join(path));
        let is_inside = from
            .parent()
            .is_some_and(|parent| parent.canonicalize().is_ok_and(|resolved| resolved == parent));
        let has_arrived = is_inside
            && rustix::fs::lstat(&from)
                .is_ok_and(|stat| rustix::fs::FileType::from_raw_mode(stat.st_mode) == entry.kind());
        if entry.kind().is_dir() {
            if !to.symlink_metadata().is_ok_and(|found| found.is_dir()) {
                fs::create_dir(&to)?;
            }
            return if has_arrived { copy_xattrs(&from, &to) } else { Ok(()) };
        }
        if has_arrived {
            if self.options.is_empty()
                && entry.kind().is_file()
                && entry.size.saturating_sub(entry.allocated_bytes) >= 1 << 20
            {
                // BusyBox sends holes as zeros. Without fallocate, the file only takes more space.
                let mut dig = program("fallocate");
                dig.arg("--dig-holes").arg(&from);
                let _ = output(dig).await;
            }
            // BusyBox's archives cannot hold IDs above 21 bits, or times before 1970.
            if self.options.is_empty() {
                set_metadata(&from, entry)?;
            }
            fs::rename(from, to)?;
        }
        Ok(())
    }
}

fn copy_xattrs(from: &Path, to: &Path) -> Result<()> {
    let mut buffer = vec![0; XATTR_BYTES_MAX];
    let mut names = |path: &Path| {
        let length = llistxattr(path, &mut buffer[..]).unwrap_or(0);
        let names = buffer[..length].split(|byte| *byte == 0);
        Vec::from_iter(
            names
                .filter(|name| !matches!(*name, b"" | b"security.selinux" | b"system.nfs4_acl"))
                .map(<[u8]>::to_vec),
        )
    };
    let (old, new) = (names(to), names(from));
    for name in old {
        lremovexattr(to, name)?;
    }
    for name in new {
        let length = lgetxattr(from, &name[..], &mut buffer[..])?;
        lsetxattr(to, name, &buffer[..length], XattrFlags::empty())?;
    }
    Ok(())
}

/// Sets the owner, mode and modification time of a path that has the entry's type.
fn set_metadata(path: &Path, entry: &Entry) -> Result<()> {
    lchown(path, Some(entry.owner.0), Some(entry.owner.1))?;
    if !entry.kind().is_symlink() {
        fs::set_permissions(path, Permissions::from_mode(entry.mode))?;
    }
    let time = Timespec {
        tv_sec: entry.modified_s,
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    Ok(utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn metadata_that_busybox_drops_is_taken_from_the_listing() {
        if !rustix::process::geteuid().is_root() {
            return println!("skipped: changing an owner needs root");
        }
        let [incoming, data] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (source, path) = (Shell::local(incoming.path()), Path::new("./file"));
        fs::write(incoming.path().join(path), "").unwrap();
        let mut entry = list(&source).await.unwrap().remove(path).unwrap();
        entry.modified_s = -1;
        entry.owner = (1_000_660_000, 1_000_660_001);
        let fetch = Fetch {
            source: &source,
            options: "",
            work: incoming.path(),
            data: data.path(),
            total_bytes: 0,
        };
        fetch
            .place(&incoming.path().canonicalize().unwrap(), path, &entry)
            .await
            .unwrap();
        let copied = list(&Shell::local(data.path())).await.unwrap();
        assert_eq!(copied[path].portable(), entry.portable());
    }
}
