//! Restore into a claim that has no volume yet, for the kind Restore. It replaces nothing.
//!
//! The leader plans the target and creates the API objects. The node only writes the data, so it needs no more rights
//! than a kubelet has.

use std::fs::{self, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use engenho_client::Client;
use engenho_mounts::local_path::Inventory;
use engenho_replica_store::Store;
use engenho_restic::Repository;
use engenho_volume_agent::{Directories, missing_disk};
use engenho_volume_api::VolumeSpec;
use engenho_volume_api::local_path::{Config, MICROK8S, Root, check_overlap};
use foundation::input;
use k8s_openapi::api::core::v1::{Node, PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};

use super::filesystem::{if_found, require_space};
use super::{Binding, Kind, LocalNode, image, rebind, usage_of, volume_mode};
use crate::catalog::Backup;
use crate::{ClaimName, fstab, tree};

/// The file in the work directory with the [`fingerprint`] of a directory that was put in place.
const RECEIPT: &str = "placed";

/// The place of the restored data.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Target {
    /// The directory of a local-path volume.
    Directory { path: PathBuf },
    /// An imported image, with the name of the spec's PersistentVolume.
    Image(Box<VolumeSpec>),
}

impl Target {
    /// Returns the directory in which the data is put together. Blocks.
    pub(crate) fn work_directory(&self, data_dir: &Path) -> Result<PathBuf> {
        Ok(match self {
            Self::Directory { path } => {
                let name = path.file_name().context("the volume's path has no name")?;
                path.with_file_name(format!(".{}.populate", name.display()))
            }
            Self::Image(_) => {
                let directories = Directories::new(data_dir);
                if let Some(missing) = missing_disk(&directories)? {
                    bail!("{missing}");
                }
                Store::new(&directories.store).restore_directory()?.join("populate")
            }
        })
    }
}

/// Returns the name of a claim's PersistentVolume and Volume.
pub(crate) fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid().unwrap_or_default())
}

fn binding(claim: &PersistentVolumeClaim, class: &StorageClass) -> Binding {
    Binding {
        name: ClaimName {
            namespace: claim.namespace().unwrap_or_default(),
            name: claim.name_any(),
        },
        claim: Box::new(claim.clone()),
        volume: None,
        class: Some(Box::new(class.clone())),
    }
}

/// Returns the target of an unbound claim on a node. It refuses what the claim's provisioner would.
pub(crate) fn target(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    config: Option<&Config>,
    node: &str,
) -> Result<Target> {
    let binding = binding(claim, class);
    let is_shared = binding
        .access_modes()
        .iter()
        .any(|mode| !mode.starts_with("ReadWriteOnce"));
    match binding.kind() {
        Kind::Foreign => Err(super::foreign(&binding)),
        Kind::Image => {
            ensure!(
                !(is_shared && binding.is_block()),
                "a block volume needs the access mode ReadWriteOnce"
            );
            Ok(Target::Image(Box::new(image::new_spec(&binding, None, node)?)))
        }
        Kind::Directory => {
            ensure!(
                !is_shared && !binding.is_block(),
                "a local-path volume needs the volumeMode Filesystem and the access mode ReadWriteOnce"
            );
            let root = Root::choose(class, config, node, &claim.uid().unwrap_or_default())?;
            Ok(Target::Directory {
                path: Path::new(&root.path).join(volume_name(claim)),
            })
        }
    }
}

/// Refuses a new volume's directory that overlaps another's, as the provisioner does.
pub(crate) fn refuse_overlap<'a>(
    directory: &Path,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
) -> Result<()> {
    let root = directory.parent().unwrap_or(directory);
    check_overlap(directory, root, volumes, |_| false)
        .map_err(|overlap| anyhow::anyhow!("{overlap}: change the path of the StorageClass, or use another class"))
}

/// Returns the reason why a new directory gets the reclaim policy Retain in place of its class's Delete, as it would
/// from the provisioner.
pub(crate) fn retention(class: &StorageClass, config: Option<&Config>) -> Option<String> {
    let is_deleted = class.provisioner != MICROK8S && class.reclaim_policy.as_deref() == Some("Delete");
    let config = config.filter(|config| is_deleted && config.has_own_teardown())?;
    Some(format!(
        "the volume gets the reclaim policy Retain, because your teardown script in {config} does not run, and might \
         have kept the data: remove the directory yourself after the claim"
    ))
}

/// Returns the PersistentVolume of a restored directory.
pub(crate) fn directory_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    path: &Path,
    node: &Node,
) -> Result<Box<PersistentVolume>> {
    let asked = claim
        .annotations()
        .get("volumeType")
        .or(class.annotations().get("defaultVolumeType"));
    let is_local = asked.is_none_or(|asked| !asked.eq_ignore_ascii_case("hostPath"));
    rebind::directory_volume(&binding(claim, class), &volume_name(claim), path, node, is_local)
}

/// Fails if an orphaned, retained or kept volume of a claim is newer than its backup. `client` needs only to read.
pub(crate) async fn refuse_newer_data(
    client: Client,
    (node, data_dir, inventory): (&str, &Path, Inventory),
    claim: &ClaimName,
    backup: &Backup,
) -> Result<()> {
    let binding = Binding {
        name: claim.clone(),
        claim: Box::default(),
        volume: None,
        class: None,
    };
    let local = LocalNode::with_client(client, node, data_dir, inventory);
    match Box::pin(local.newer_data(&binding, backup)).await? {
        None => Ok(()),
        Some(newer) => bail!(
            "newer data exists: create the Restore again with the snapshotId {:.8}, or have an administrator run \
             {}; {}",
            backup.id,
            newer.command,
            newer.description
        ),
    }
}

/// Returns the refusal to replace a volume. After the restore of a cluster snapshot, it may have newer data.
fn already_exists(volume: &str) -> String {
    format!(
        "this node already has the volume {volume}, which may have newer data: delete the claim and its pods and \
         create them again, or have an administrator keep its data with `engenho volume adopt {volume} NAMESPACE/CLAIM`"
    )
}

/// Returns a text that changes with any entry of a directory, but not when the directory is renamed.
fn fingerprint(directory: &Path) -> Result<String> {
    let mut entries = 0_u64;
    let mut changes_ns = 0_i128;
    tree::walk(directory, &mut |relative, metadata| {
        let (seconds, nanoseconds) = if relative.as_os_str().is_empty() {
            (metadata.mtime(), metadata.mtime_nsec())
        } else {
            (metadata.ctime(), metadata.ctime_nsec())
        };
        entries += 1;
        changes_ns = changes_ns.wrapping_add(i128::from(seconds) * 1_000_000_000 + i128::from(nanoseconds));
        Ok(())
    })?;
    Ok(format!("{entries} {changes_ns}"))
}

/// Returns whether the restore that used `work` has put `directory` in place. Blocks.
pub(crate) fn is_placed(work: &Path, directory: &Path) -> bool {
    work.join(RECEIPT).exists() && directory.exists()
}

/// Moves the directory of an interrupted restore back to `work`, unless anything in it has changed.
fn take_back(work: &Path, directory: &Path) -> Result<()> {
    if is_placed(work, directory) && input::read(work.join(RECEIPT), input::MIB)? == fingerprint(directory)?.as_bytes()
    {
        foundation::file::rename(directory, &work.join("data"))?;
    }
    Ok(())
}

/// Writes a backup to its target, and returns the size of an image. The caller removes the work directory. Blocks.
pub(crate) fn write(repository: &Repository, backup: &Backup, target: &Target, data_dir: &Path) -> Result<Option<u64>> {
    let is_block = matches!(target, Target::Image(spec) if spec.fs_type.is_none());
    ensure!(
        is_block == backup.source.block,
        "the claim cannot hold this backup: use the volumeMode {}",
        volume_mode(backup.source.block)
    );
    let usage = usage_of(&repository.size(&backup.id)?);
    let work = target.work_directory(data_dir)?;
    if let Some(point) = fstab::unmounted_above(&work) {
        bail!("{} is in /etc/fstab, but is not mounted: mount it", point.display());
    }
    if let Target::Directory { path } = target {
        take_back(&work, path)?;
    }
    if_found(fs::remove_dir_all(&work))?;
    fs::create_dir_all(work.parent().unwrap_or(&work))?;
    fs::DirBuilder::new().mode(0o700).create(&work)?;
    match target {
        Target::Directory { path } => {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            ensure!(path.symlink_metadata().is_err(), already_exists(&name));
            require_space(&work, usage.bytes, 0)?;
            let data = work.join("data");
            fs::create_dir(&data)?;
            fs::set_permissions(&data, fs::Permissions::from_mode(0o777))?;
            repository.restore(&backup.id, &data)?;
            rustix::fs::syncfs(File::open(&data)?)?;
            foundation::file::replace(&work.join(RECEIPT), fingerprint(&data)?, foundation::file::PRIVATE)?;
            foundation::file::rename(&data, path)?;
            Ok(None)
        }
        Target::Image(spec) => {
            let store = Store::new(&Directories::new(data_dir).store);
            let mut spec = (**spec).clone();
            let name = spec.persistent_volume.clone();
            ensure!(
                store.inventory()?.iter().all(|entry| entry.volume != name),
                already_exists(&name)
            );
            // The claim's request is what its namespace's quota has counted.
            ensure!(
                !is_block || backup.bytes <= spec.size_bytes,
                "the claim is smaller than the backup: request at least {}",
                backup.source.capacity
            );
            let size_bytes_max = image::fit(&mut spec, backup)?;
            require_space(&work, usage.bytes.min(size_bytes_max), store.space()?.reserve_bytes)?;
            let image = image::build(repository, &backup.id, &spec, size_bytes_max, usage, &work)?;
            let size_bytes = image.metadata()?.len();
            store.delete_import(&name)?;
            store.import_snapshot(&name, &image)?;
            Ok(Some(size_bytes))
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_restic::{BackupRequest, Location};

    use super::*;
    use crate::catalog;

    #[test]
    fn second_restore_replaces_only_the_unchanged_directory_of_the_first() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().join(name);
        let repository = Repository::open_or_create(Location::Directory(at("repository")), "secret").unwrap();
        let request = BackupRequest {
            path: "/shop/data".into(),
            ..BackupRequest::default()
        };
        fs::create_dir(at("in")).unwrap();
        fs::write(at("in/rows"), "saved").unwrap();
        let backup = Backup {
            id: repository.backup(&at("in"), &request).unwrap().snapshot.id,
            time_ms: 0,
            source: catalog::tests::source(),
            ..crate::catalog::tests::backup()
        };
        let target = Target::Directory { path: at("pvc-u") };
        for _ in 0..2 {
            write(&repository, &backup, &target, home.path()).unwrap();
            assert_eq!(fs::read(at("pvc-u/rows")).unwrap(), b"saved");
            assert!(is_placed(&target.work_directory(home.path()).unwrap(), &at("pvc-u")));
        }
        fs::write(at("pvc-u/file"), "newer").unwrap();
        let error = write(&repository, &backup, &target, home.path())
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("delete the claim") && error.contains("adopt pvc-u"),
            "{error}"
        );
        assert_eq!(fs::read(at("pvc-u/file")).unwrap(), b"newer");
    }
}
