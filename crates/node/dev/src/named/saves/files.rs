//! The files of saves and resets, in the cluster's directory. One rename commits each change. Everything here blocks.
//!
//! ```text
//! saves/NAME/    a save: its manifest, and a directory for each member
//! reset/         the copy of a save whose members must replace the cluster's before the next start
//! trash/         what is being prepared or was replaced; it has no meaning once its command has ended
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, anyhow};
use engenho_cli::values;
use engenho_host::copied::STAMP_FILE;
use engenho_mounts::Protected;
use engenho_volume_backup::tree::{self, Treatment};
use foundation::{file, input};
use rustix::fs::{CWD, RenameFlags};
use serde::{Deserialize, Serialize};

use super::super::super::cluster_dir::{self, member_name};
use super::super::super::process::LOG_FILE;
use super::super::super::random;
use super::super::store::Named;
use super::running::Containers;

const SAVES: &str = "saves";
const RESET: &str = "reset";
const TRASH: &str = "trash";
const STAGING: &str = "trash/new";
const MANIFEST: &str = "save.json";
/// The unpacked layers of a member's images. The image store unpacks a missing one again from its blob.
const LAYERS: &str = "images/layers";
const BLOBS: &str = "images/blobs";
/// The other parts of a member's directory that are no state. With the stamp, each member would take itself for an old
/// copy, and refuse to vote.
const OMITTED: [&str; 4] = [LOG_FILE, STAMP_FILE, "crashes", "reserve"];
/// Threads that sync a copy. A file system commits their calls together.
const SYNC_THREADS: usize = 16;

/// The description of a save.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Manifest {
    pub members: BTreeSet<u8>,
    /// The identity of each unpacked layer, by its path in the cluster's directory. Layers never change, so a reset
    /// keeps those that are still there, and a save needs no copy.
    pub layers: BTreeMap<PathBuf, Identity>,
    pub containers: Containers,
}

/// The inode number of a directory, and its creation time in nanoseconds.
type Identity = (u64, u64);

fn identity(path: &Path) -> Option<Identity> {
    let found = path.symlink_metadata().ok()?;
    let created = found.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some((found.ino(), created.as_nanos().try_into().ok()?))
}

fn read_manifest(dir: &Path) -> Result<Manifest> {
    let path = dir.join(MANIFEST);
    let read = || anyhow::Ok(serde_json::from_slice(&input::read(&path, input::FILE_BYTES_MAX)?)?);
    read().with_context(|| format!("failed to read {}", path.display()))
}

fn entries(dir: &Path) -> impl Iterator<Item = String> + use<> {
    let all = fs::read_dir(dir).into_iter().flatten().flatten();
    all.filter_map(|entry| entry.file_name().into_string().ok())
}

fn create_dir(path: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.with_context(|| format!("failed to create {}", path.display()))
}

fn rename(from: &Path, to: &Path) -> Result<()> {
    file::rename(from, to).with_context(|| format!("failed to move {} to {}", from.display(), to.display()))
}

/// Returns the names of a cluster's saves, sorted.
pub(in super::super) fn names(cluster: &Named) -> Vec<String> {
    let all = entries(&cluster.dir.join(SAVES)).filter(|name| values::dns_label(name).is_ok());
    Vec::from_iter(BTreeSet::from_iter(all))
}

/// Moves a directory into the trash.
fn discard(cluster: &Named, path: &Path) -> Result<()> {
    let trash = cluster.dir.join(TRASH);
    create_dir(&trash)?;
    let moved = fs::rename(path, trash.join(format!("{:016x}", random())));
    moved.with_context(|| format!("failed to move {}", path.display()))
}

pub(super) fn empty_trash(cluster_dir: &Path) -> Result<()> {
    Protected::new([])?.remove_rest(&cluster_dir.join(TRASH))?;
    Ok(())
}

fn treatment(relative: &Path) -> Treatment {
    if OMITTED.iter().any(|name| relative == Path::new(name)) || relative.parent() == Some(Path::new(LAYERS)) {
        Treatment::Skip
    } else if relative.starts_with(BLOBS) {
        Treatment::Link
    } else {
        Treatment::Reflink
    }
}

/// Copies the members in `from` and the manifest into a new staging directory, and returns that.
fn stage(cluster: &Named, from: &Path, manifest: &Manifest) -> Result<PathBuf> {
    empty_trash(&cluster.dir)?;
    let staging = cluster.dir.join(STAGING);
    for name in manifest.members.iter().copied().map(member_name) {
        let source = from.join(&name);
        let target = staging.join(&name);
        create_dir(&target)?;
        let copied = tree::copy_selected(&source, &target, &treatment);
        copied.with_context(|| format!("failed to copy {}", source.display()))?;
    }
    fs::write(staging.join(MANIFEST), serde_json::to_vec(manifest)?).context("failed to write the manifest")?;
    Ok(staging)
}

/// Syncs a tree. syncfs would also wait for the writes of all other programs, such as those of a build.
fn sync(root: &Path) -> Result<()> {
    let mut paths = Vec::new();
    tree::walk(root, &mut |relative, found| {
        paths.extend((found.is_file() || found.is_dir()).then(|| root.join(relative)));
        Ok(())
    })?;
    let sync_all = |paths: &[PathBuf]| {
        paths.iter().try_for_each(|path| {
            let synced = File::open(path).and_then(|file| file.sync_all());
            synced.with_context(|| format!("failed to sync {}", path.display()))
        })
    };
    std::thread::scope(|scope| {
        let parts = paths.chunks(paths.len().div_ceil(SYNC_THREADS));
        let threads = Vec::from_iter(parts.map(|part| scope.spawn(move || sync_all(part))));
        let mut threads = threads.into_iter();
        threads.try_for_each(|thread| thread.join().map_err(|_| anyhow!("a thread panicked"))?)
    })
}

/// Copies the members of a stopped cluster, and adds their layers to the manifest. Returns the directory of the copy.
pub(super) fn stage_save(cluster: &Named, manifest: &mut Manifest) -> Result<PathBuf> {
    for number in &manifest.members {
        let layers = Path::new(&member_name(*number)).join(LAYERS);
        for layer in entries(&cluster.dir.join(&layers)).map(|name| layers.join(name)) {
            let found = identity(&cluster.dir.join(&layer));
            manifest.layers.extend(found.map(|found| (layer, found)));
        }
    }
    stage(cluster, &cluster.dir, manifest)
}

/// Makes the staged copy the save `name`. An earlier one goes into the trash.
pub(super) fn commit_save(cluster: &Named, name: &str) -> Result<()> {
    let staging = cluster.dir.join(STAGING);
    let saves = cluster.dir.join(SAVES);
    sync(&staging)?;
    create_dir(&saves)?;
    let target = saves.join(name);
    let flags = match target.exists() {
        true => RenameFlags::EXCHANGE,
        false => RenameFlags::empty(),
    };
    let moved = rustix::fs::renameat_with(CWD, &staging, CWD, &target, flags);
    moved.with_context(|| format!("failed to write {}", target.display()))?;
    file::sync_directory(&saves)?;
    Ok(file::sync_directory(&cluster.dir)?)
}

/// Deletes a save. Returns false if there is none.
pub(super) fn delete(cluster: &Named, name: &str) -> Result<bool> {
    let saves = cluster.dir.join(SAVES);
    let exists = saves.join(name).exists();
    if exists {
        discard(cluster, &saves.join(name))?;
        file::sync_directory(&saves)?;
    }
    empty_trash(&cluster.dir)?;
    Ok(exists)
}

/// Copies a save for a reset. The cluster may be running.
pub(super) fn stage_reset(cluster: &Named, name: &str) -> Result<Manifest> {
    let save = cluster.dir.join(SAVES).join(name);
    let manifest = read_manifest(&save)?;
    sync(&stage(cluster, &save, &manifest)?)?;
    Ok(manifest)
}

/// Replaces the members of a stopped cluster with the staged copy.
pub(super) fn commit_reset(cluster: &Named) -> Result<()> {
    finish_reset(cluster)?;
    rename(&cluster.dir.join(STAGING), &cluster.dir.join(RESET))?;
    finish_reset(cluster)
}

/// Completes the committed reset of a stopped cluster, if there is one. It can be repeated after an interruption.
pub(in super::super) fn finish_reset(cluster: &Named) -> Result<()> {
    let reset = cluster.dir.join(RESET);
    if !reset.exists() {
        return Ok(());
    }
    let manifest = read_manifest(&reset)?;
    for (layer, saved) in &manifest.layers {
        if identity(&cluster.dir.join(layer)) == Some(*saved) {
            // This fails once the member has been replaced.
            let _ = fs::rename(cluster.dir.join(layer), reset.join(layer));
        }
    }
    let names = Vec::from_iter(manifest.members.iter().copied().map(member_name));
    for current in cluster_dir::members(&cluster.dir) {
        let name = current.file_name().unwrap_or_default();
        let is_saved = names.iter().any(|saved| name == saved.as_str());
        let replacement = reset.join(name);
        if replacement.exists() {
            // The log goes on, if there is one.
            let _ = fs::rename(current.join(LOG_FILE), replacement.join(LOG_FILE));
        }
        if replacement.exists() || !is_saved {
            discard(cluster, &current)?;
        }
    }
    for name in names.iter().filter(|name| reset.join(name).exists()) {
        rename(&reset.join(name), &cluster.dir.join(name))?;
    }
    let mut record = cluster.record()?;
    if record.settings.members() != manifest.members {
        record.settings.set_members(&manifest.members);
        cluster.save(&record)?;
    }
    discard(cluster, &reset)?;
    Ok(file::sync_directory(&cluster.dir)?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn write(cluster: &Named, path: &str, text: &str) {
        let path = cluster.dir.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn read(cluster: &Named, path: &str) -> Option<String> {
        fs::read_to_string(cluster.dir.join(path)).ok()
    }

    fn save(cluster: &Named, name: &str) {
        let mut manifest = Manifest {
            members: cluster.record().unwrap().settings.members(),
            layers: BTreeMap::new(),
            containers: Containers::new(),
        };
        stage_save(cluster, &mut manifest).unwrap();
        commit_save(cluster, name).unwrap();
    }

    /// Returns a cluster that was saved as `a` with n1 and n2, and now has n1 and n3 with other data.
    fn changed_cluster(dir: &Path) -> Named {
        let cluster = Named::at(dir);
        let settings = json!({"nodes": 2, "basePort": 1024, "flags": {}});
        let record = json!({"settings": settings, "isCreated": true, "merged": []});
        cluster.save(&serde_json::from_value(record).unwrap()).unwrap();
        for path in [
            "n1/volumes/data",
            "n2/volumes/data",
            "n1/images/blobs/b",
            "n1/copy-stamp",
        ] {
            write(&cluster, path, "saved");
        }
        write(&cluster, "n1/images/layers/1/file", "saved");
        write(&cluster, "n1/images/layers/2/file", "saved");
        save(&cluster, "a");
        fs::remove_file(dir.join("n1/images/blobs/b")).unwrap();
        fs::rename(dir.join("n1/images/layers/2"), dir.join("n1/images/layers/3")).unwrap();
        fs::remove_dir_all(dir.join("n2")).unwrap();
        for path in ["n1/volumes/data", "n1/volumes/new", "n3/volumes/data", "n1/engenho.log"] {
            write(&cluster, path, "later");
        }
        write(&cluster, "n1/images/layers/2/file", "later");
        cluster.set_member(3, true).unwrap();
        cluster.set_member(2, false).unwrap();
        cluster
    }

    fn assert_is_reset(cluster: &Named) {
        for path in ["n1/volumes/data", "n2/volumes/data", "n1/images/blobs/b"] {
            assert_eq!(read(cluster, path).as_deref(), Some("saved"), "{path}");
        }
        for path in ["n1/volumes/new", "n3", "n1/images/layers/2", "n1/copy-stamp", RESET] {
            assert!(!cluster.dir.join(path).exists(), "{path}");
        }
        assert_eq!(cluster.record().unwrap().settings.members(), [1, 2].into());
    }

    #[test]
    fn reset_can_be_repeated_and_keeps_only_the_layers_of_the_save() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = changed_cluster(dir.path());
        let has_creation_times = identity(dir.path()).is_some();
        for _ in 0..2 {
            stage_reset(&cluster, "a").unwrap();
            commit_reset(&cluster).unwrap();
            assert_is_reset(&cluster);
            assert_eq!(read(&cluster, "n1/images/layers/1/file").is_some(), has_creation_times);
            assert_eq!(read(&cluster, "n1/engenho.log").as_deref(), Some("later"));
            write(&cluster, "n1/volumes/data", "later");
        }
    }

    #[test]
    fn interrupted_reset_changes_nothing_or_is_completed() {
        let moves = [
            (STAGING, RESET),
            ("n1", "trash/old"),
            ("reset/n1", "n1"),
            ("reset/n2", "n2"),
        ];
        for done in 0..=moves.len() {
            let dir = tempfile::tempdir().unwrap();
            let cluster = changed_cluster(dir.path());
            stage_reset(&cluster, "a").unwrap();
            for (from, to) in &moves[..done] {
                fs::rename(dir.path().join(from), dir.path().join(to)).unwrap();
            }
            finish_reset(&cluster).unwrap();
            match done {
                0 => assert_eq!(read(&cluster, "n3/volumes/data").as_deref(), Some("later")),
                _ => assert_is_reset(&cluster),
            }
        }
    }

    #[test]
    fn manifest_of_the_first_format_opens() {
        let dir = tempfile::tempdir().unwrap();
        let text =
            r#"{"members":[1,3],"layers":{"n1/images/layers/1":[7,1799527811000000000]},"containers":{"u/c":"id"}}"#;
        fs::write(dir.path().join("save.json"), text).unwrap();
        let manifest = read_manifest(dir.path()).unwrap();
        assert_eq!(manifest.members, [1, 3].into());
        assert_eq!(serde_json::to_string(&manifest).unwrap(), text);
    }

    #[test]
    fn save_is_replaced_only_by_a_complete_one() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = changed_cluster(dir.path());
        let mut manifest = read_manifest(&dir.path().join("saves/a")).unwrap();
        stage_save(&cluster, &mut manifest).unwrap_err();
        assert_eq!(read(&cluster, "saves/a/n1/volumes/data").as_deref(), Some("saved"));
        save(&cluster, "a");
        assert_eq!(read(&cluster, "saves/a/n1/volumes/data").as_deref(), Some("later"));
        assert_eq!(names(&cluster), ["a"]);
        assert!(delete(&cluster, "a").unwrap() && !delete(&cluster, "a").unwrap());
        assert!(names(&cluster).is_empty() && !dir.path().join(TRASH).exists());
    }
}
