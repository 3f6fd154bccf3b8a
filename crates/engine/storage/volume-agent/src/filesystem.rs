//! mkfs, fsck, mounting and growth of ext4 and XFS.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use engenho_mounts::mkfs_flags;
use rustix::thread::{CapabilitySet, capabilities};

use crate::program::{self, Program};
use crate::superblock::{BLOCK_BYTES, Content, Kind, growth_in_place_max, needs_recovery};

/// The lowest exit code with which e2fsck leaves a file system unrepaired or unchecked.
const FSCK_UNCORRECTED: i32 = 4;

impl Kind {
    /// Parses an `fsType`. The default is ext4.
    pub(crate) fn parse(fs_type: &str) -> Result<Self> {
        match fs_type {
            "" | "ext4" => Ok(Self::Ext4),
            "xfs" => Ok(Self::Xfs),
            _ => bail!("the file system {fs_type:?} is not supported; use ext4 or xfs"),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }

    fn mkfs_program(self, flags: &[&str], path: &Path) -> Result<Program> {
        let name = match self {
            Self::Ext4 => "mkfs.ext4",
            Self::Xfs => "mkfs.xfs",
        };
        Ok(Program::new(name, flags)?.arg(path))
    }
}

/// Returns the programs that volumes with this file system need and the host lacks.
pub fn missing_programs(fs_type: &str) -> Vec<&'static str> {
    let own: &[&str] = match fs_type {
        "xfs" => &["mkfs.xfs", "xfs_growfs"],
        _ => &["mkfs.ext4", "e2fsck", "resize2fs"],
    };
    let all = own.iter().copied().chain(["mount", "umount", "head", "rmdir", "sync"]);
    all.filter(|name| program::find(name).is_none()).collect()
}

/// Creates a file system in a device or a regular file, in place of any content. Blocking.
///
/// # Errors
/// The type is not supported, or its program is missing or fails.
pub fn mkfs(fs_type: &str, path: &Path) -> Result<()> {
    let kind = Kind::parse(fs_type)?;
    let run = |flags: &[&str]| kind.mkfs_program(flags, path)?.blocking_exit()?.output();
    let defaults = mkfs_flags::dry_run(kind.name()).map(run).transpose()?;
    run(&mkfs_flags::portable(kind.name(), &defaults.unwrap_or_default())).map(drop)
}

async fn first_block(device: &Path) -> Result<[u8; BLOCK_BYTES]> {
    let read = Program::new("head", &["-c", &BLOCK_BYTES.to_string()])?.arg(device);
    let block = read.exit().await?.output()?;
    block[..].try_into().context("failed to read the volume's first block")
}

async fn content(device: &Path) -> Result<Content> {
    Ok(Content::of(&first_block(device).await?))
}

/// Makes sure that the device has a durable file system of this kind. Only an empty device that `is_new` is formatted.
pub(crate) async fn ensure(device: &Path, kind: Kind, is_new: bool) -> Result<()> {
    match content(device).await? {
        Content::FileSystem { kind: found, .. } if found == kind => {}
        Content::FileSystem { kind: found, .. } => {
            bail!(
                "the volume contains {}, not {}; use a StorageClass with that fsType",
                found.name(),
                kind.name()
            )
        }
        Content::Empty if is_new => {
            let defaults = match mkfs_flags::dry_run(kind.name()) {
                Some(flags) => kind.mkfs_program(flags, device)?.exit().await?.output()?,
                None => Vec::new(),
            };
            let flags = mkfs_flags::portable(kind.name(), &defaults);
            kind.mkfs_program(&flags, device)?.run().await?;
        }
        Content::Empty | Content::Unknown => {
            bail!(
                "the volume is not new, but has no valid superblock; repair {} or restore a backup",
                device.display()
            )
        }
    }
    Program::new("sync", &[])?.arg(device).run().await
}

/// Checks and mounts a file system, and grows it to `size_bytes`. A failure to grow leaves it usable.
pub(crate) async fn mount(device: &Path, size_bytes: u64, kind: Kind, options: &[String], target: &Path) -> Result<()> {
    let options: Vec<&str> = options.iter().flat_map(|options| options.split(',')).collect();
    let is_writable = !options.contains(&"ro");
    let mut must_grow = is_writable && is_smaller(device, size_bytes).await?;
    if kind == Kind::Ext4 && is_writable {
        // The kernel keeps a journal that it fails to replay. e2fsck discards it, which does harm on a full disk.
        if needs_recovery(&first_block(device).await?) {
            let advice = || {
                format!(
                    "failed to replay the journal; run `e2fsck {}` on the node",
                    device.display()
                )
            };
            run_mount(device, kind, &options, target).await.with_context(advice)?;
            crate::mount::remove(target).await?;
            // Writes can also begin to fail during the unmount.
            let is_replayed = !needs_recovery(&first_block(device).await?);
            ensure!(
                is_replayed,
                "failed to unmount the volume cleanly after the replay of its journal"
            );
        }
        check_grown(device, "-p", must_grow).await?;
        // Growing a mounted file system is preferred, because that is journaled.
        if must_grow && !can_grow_ext4_online() && program::find("resize2fs").is_some() {
            must_grow = !grow_unmounted(device, size_bytes).await?;
        }
    }
    run_mount(device, kind, &options, target).await?;
    if must_grow && let Err(error) = grow(device, size_bytes, kind, target).await {
        tracing::warn!(device = %device.display(), %error, "failed to grow file system to the size of its volume");
    }
    Ok(())
}

async fn run_mount(device: &Path, kind: Kind, options: &[&str], target: &Path) -> Result<()> {
    let default = match kind {
        Kind::Ext4 => "errors=remount-ro",
        // A clone has the UUID of its source.
        Kind::Xfs => "nouuid",
    };
    let options = [&[default], options].concat().join(",");
    std::fs::create_dir_all(target)?;
    Program::new("mount", &["-t", kind.name(), "-o", &options])?
        .arg(device)
        .arg(target)
        .run()
        .await
}

/// Grows a mounted file system to the size of its device.
pub(crate) async fn grow(device: &Path, size_bytes: u64, kind: Kind, mounted_at: &Path) -> Result<()> {
    if !is_smaller(device, size_bytes).await? {
        return Ok(());
    }
    match kind {
        Kind::Xfs => Program::new("xfs_growfs", &["-d"])?.arg(mounted_at).run().await,
        Kind::Ext4 => match Program::new("resize2fs", &[])?.arg(device).run().await {
            Err(_) if !can_grow_ext4_online() => match growth_in_place_max(&first_block(device).await?) {
                bytes_max if bytes_max < size_bytes => bail!(
                    "this ext4 grows beyond {} GiB only with CAP_SYS_RESOURCE; give engenho that capability, or copy \
                     the files to a new claim",
                    bytes_max >> 30
                ),
                _ => bail!("growing a mounted ext4 needs CAP_SYS_RESOURCE; restart the pod to grow it"),
            },
            grown => grown,
        },
    }
}

/// Grows an unmounted ext4 as far as no block has to move, so that a crash leaves every file intact. Returns whether it
/// has reached `size_bytes`.
async fn grow_unmounted(device: &Path, size_bytes: u64) -> Result<bool> {
    let target_bytes = size_bytes.min(growth_in_place_max(&first_block(device).await?));
    if is_smaller(device, target_bytes).await? {
        check_grown(device, "-pf", true).await?;
        let resize = Program::new("resize2fs", &[])?.arg(device);
        resize.arg(format!("{}K", target_bytes >> 10)).run().await?;
    }
    Ok(target_bytes == size_bytes)
}

/// Like [`check`]. If the file system `is_growing`, it also repairs an interrupted [`grow_unmounted`]: that damages
/// only the resize inode, number 7, which holds no data but which `e2fsck -p` does not create again.
async fn check_grown(device: &Path, flags: &str, is_growing: bool) -> Result<()> {
    let is_resize_inode = |text: String| text.contains(": Inode 7 ") || text.contains(": Resize inode not valid");
    match check(device, flags).await {
        Err(error) if is_growing && is_resize_inode(error.to_string()) => {
            tracing::warn!(device = %device.display(), "repairing file system after interrupted growth");
            check(device, "-fy").await
        }
        checked => checked,
    }
}

async fn is_smaller(device: &Path, wanted_bytes: u64) -> Result<bool> {
    Ok(matches!(content(device).await?, Content::FileSystem { size_bytes, .. } if size_bytes < wanted_bytes))
}

fn can_grow_ext4_online() -> bool {
    capabilities(None).map_or(true, |sets| sets.effective.contains(CapabilitySet::SYS_RESOURCE))
}

/// Runs e2fsck. With `-p`, it makes only the repairs that need no decision.
async fn check(device: &Path, flags: &str) -> Result<()> {
    let exit = Program::new("e2fsck", &[flags])?.arg(device).exit().await?;
    match (exit.status.code(), exit.output()) {
        (Some(..FSCK_UNCORRECTED), _) | (_, Ok(_)) => Ok(()),
        (Some(FSCK_UNCORRECTED), Err(error)) => bail!("{error}; run `e2fsck {}` on the node", device.display()),
        // As upstream, leave the verdict to the kernel: e2fsck may be older than another node's mkfs.
        (_, Err(error)) => {
            tracing::warn!(device = %device.display(), %error, "failed to check file system");
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use super::*;

    #[tokio::test]
    async fn unmounted_growth_survives_an_interruption_and_moves_no_block() {
        if !missing_programs("ext4").is_empty() {
            return println!("skipped: e2fsprogs is not installed");
        }
        let image = tempfile::NamedTempFile::new().unwrap();
        let (path, file) = (image.path(), image.as_file());
        file.set_len(32 << 20).unwrap();
        ensure(path, Kind::Ext4, true).await.unwrap();
        let old = first_block(path).await.unwrap();
        assert_eq!(growth_in_place_max(&old), 32 << 30);

        // resize2fs writes the superblock last.
        file.set_len(1 << 30).unwrap();
        assert!(grow_unmounted(path, 1 << 30).await.unwrap());
        file.write_all_at(&old, 0).unwrap();
        assert!(check_grown(path, "-pf", false).await.is_err());
        assert!(grow_unmounted(path, 1 << 30).await.unwrap());
        assert!(!is_smaller(path, 1 << 30).await.unwrap());

        file.set_len(40 << 30).unwrap();
        assert!(!grow_unmounted(path, 40 << 30).await.unwrap());
        let (kind, size_bytes) = (Kind::Ext4, 32 << 30);
        assert_eq!(content(path).await.unwrap(), Content::FileSystem { kind, size_bytes });
        Program::new("e2fsck", &["-fn"]).unwrap().arg(path).run().await.unwrap();
    }

    #[tokio::test]
    async fn only_a_new_and_empty_volume_is_formatted() {
        if !missing_programs("ext4").is_empty() {
            return println!("skipped: e2fsprogs is not installed");
        }
        let image = tempfile::NamedTempFile::new().unwrap();
        let (path, kind, size_bytes) = (image.path(), Kind::Ext4, 16 << 20);
        assert!(ensure(path, kind, true).await.is_err(), "a short read is not emptiness");
        image.as_file().set_len(size_bytes).unwrap();
        assert!(ensure(path, kind, false).await.is_err());
        assert_eq!(content(path).await.unwrap(), Content::Empty);

        ensure(path, kind, true).await.unwrap();
        assert_eq!(content(path).await.unwrap(), Content::FileSystem { kind, size_bytes });
        // A restore of the cluster can make a used volume look new.
        let formatted = std::fs::read(path).unwrap();
        ensure(path, kind, true).await.unwrap();
        assert!(ensure(path, Kind::Xfs, true).await.is_err());
        assert!(std::fs::read(path).unwrap() == formatted);

        image.as_file().write_all_at(&[0; 128], 1024).unwrap();
        assert!(ensure(path, kind, true).await.is_err());
        assert_eq!(content(path).await.unwrap(), Content::Unknown);
    }

    #[test]
    fn new_file_systems_have_only_features_of_the_oldest_supported_kernel() {
        // The offsets of the feature words, and the bits that Linux 5.12 knows. XFS is big-endian.
        let ext4 = [(0x45c, 0x3c), (0x460, 0x2c2), (0x464, 0x46b)];
        let xfs = [(212, 0xf_u32.swap_bytes()), (216, 0x1f_u32.swap_bytes())];
        for (fs_type, words) in [("ext4", &ext4[..]), ("xfs", &xfs[..])] {
            if !missing_programs(fs_type).is_empty() {
                println!("skipped: the programs for {fs_type} are not installed");
                continue;
            }
            let image = tempfile::NamedTempFile::new().unwrap();
            image.as_file().set_len(300 << 20).unwrap();
            mkfs(fs_type, image.path()).unwrap();
            for (offset, known) in words {
                let mut word = [0; 4];
                image.as_file().read_exact_at(&mut word, *offset).unwrap();
                assert_eq!(u32::from_le_bytes(word) & !known, 0, "{fs_type} at {offset}");
            }
        }
    }
}
