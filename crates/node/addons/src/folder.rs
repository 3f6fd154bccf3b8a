//! Two-way synchronisation between a member's add-ons directory and the add-on Secrets in the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{ErrorKind, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::core::v1::Secret;
use kube::Api;

use super::manifest;
use super::secret::{self, Addon, FILE_BYTES_MAX};

/// State file with the hash of each file at its last synchronisation. It is inside the directory, so that a lost
/// directory is downloaded again and does not count as the removal of every file.
const STATE: &str = ".synced.json";
/// Subdirectory for files that were removed on another member.
const REMOVED: &str = ".removed";
const CONFLICT: &str = ".conflict";

/// File names, with the inode, size and ctime of each file after following symlinks.
pub type Listing = BTreeMap<String, Option<(u64, u64, i64, i64)>>;

#[derive(Debug, PartialEq, Eq, Clone, Copy)]
enum Step {
    None,
    Upload,
    Download,
    /// Both sides changed. The cluster's version wins, and the local one is kept as `NAME.conflict`.
    Conflict,
    RemoveLocal,
    RemoveInCluster,
}

/// Chooses the action for a file from its local hash, its hash in the cluster, and the hash at the last
/// synchronisation.
fn step(local: Option<&str>, remote: Option<&str>, base: Option<&str>) -> Step {
    match (local, remote) {
        _ if local == remote => Step::None,
        (None, _) if remote == base => Step::RemoveInCluster,
        (None, _) => Step::Download,
        (_, None) if local == base => Step::RemoveLocal,
        (_, None) => Step::Upload,
        _ if remote == base => Step::Upload,
        _ if local == base => Step::Download,
        _ => Step::Conflict,
    }
}

pub struct Folder(pub PathBuf);

impl Folder {
    /// Lists the manifests and conflict files. A missing directory counts as empty.
    pub fn list(&self) -> std::io::Result<Listing> {
        let entries = match fs::read_dir(&self.0) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Listing::new()),
            entries => entries?,
        };
        let mut listing = Listing::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if secret::is_manifest(name.trim_end_matches(CONFLICT)) {
                let found = fs::metadata(entry.path()).ok();
                listing.insert(
                    name,
                    found.map(|found| (found.ino(), found.size(), found.ctime(), found.ctime_nsec())),
                );
            }
        }
        Ok(listing)
    }

    /// Synchronises both sides and returns warnings. Only a replica downloads files that it never had.
    pub async fn sync(&self, secrets: &Api<Secret>, listing: &Listing, is_replica: bool) -> Result<Vec<String>> {
        let Some((_open, folder)) = self.pin(listing)? else {
            return Ok(Vec::new());
        };
        folder.sync_pinned(secrets, listing, is_replica).await
    }

    /// Opens the directory and returns a path that follows it across renames, or `None` if it no longer matches
    /// `listing`. Otherwise, moving the directory during a sync would write the state into a new directory, whose files
    /// would count as removed.
    fn pin(&self, listing: &Listing) -> Result<Option<(fs::File, Self)>> {
        let open = fs::create_dir_all(&self.0).and_then(|()| fs::File::open(&self.0));
        let open = open.with_context(|| format!("failed to open {}", self.0.display()))?;
        let folder = Self(format!("/proc/self/fd/{}", open.as_raw_fd()).into());
        Ok((folder.list()? == *listing).then_some((open, folder)))
    }

    async fn sync_pinned(&self, secrets: &Api<Secret>, listing: &Listing, is_replica: bool) -> Result<Vec<String>> {
        let addons = secret::list(secrets).await?;
        let state = fs::read(self.0.join(STATE)).unwrap_or_default();
        let before: BTreeMap<String, String> = serde_json::from_slice(&state).unwrap_or_default();
        let (mut base, mut problems, mut removed) = (before.clone(), Vec::new(), Vec::new());
        let (conflicts, names): (BTreeSet<&String>, BTreeSet<&String>) = listing
            .keys()
            .chain(addons.keys())
            .chain(before.keys())
            .partition(|name| name.ends_with(CONFLICT));
        for name in names {
            let (addon, last) = (addons.get(name), before.get(name).map(String::as_str));
            let synced = async {
                let content = listing
                    .contains_key(name)
                    .then(|| read(&self.0.join(name)))
                    .transpose()?;
                let (local, remote) = (content.as_deref().map(secret::hash), addon.and_then(Addon::hash));
                match (step(local.as_deref(), remote, last), &content, addon) {
                    (Step::Upload, Some(content), _) => {
                        manifest::parse(content)?;
                        secret::upload(secrets, name, content, addon).await?;
                        return Ok(local);
                    }
                    (Step::Download, None, _) if !is_replica => return Ok(None),
                    (step @ (Step::Download | Step::Conflict), _, Some(addon)) => {
                        if let Some(ours) = content.as_ref().filter(|_| step == Step::Conflict) {
                            self.write(&format!("{name}{CONFLICT}"), ours)?;
                        }
                        self.write(name, &addon.content()?)?;
                    }
                    (Step::RemoveLocal, ..) => {
                        fs::create_dir_all(self.0.join(REMOVED))?;
                        fs::rename(self.0.join(name), self.0.join(REMOVED).join(name))?;
                    }
                    (Step::RemoveInCluster, _, Some(addon)) => removed.push((name, addon)),
                    _ => {}
                }
                anyhow::Ok(remote.map(str::to_owned))
            };
            match synced.await {
                Ok(Some(hash)) => drop(base.insert(name.clone(), hash)),
                Ok(None) => drop(base.remove(name)),
                Err(error) => problems.push(format!("add-on {name}: {error:#}")),
            }
        }
        // Postpone removals after an error: a removed file may have been renamed to the one that failed.
        let may_remove = problems.is_empty();
        for (name, addon) in removed {
            if may_remove {
                addon.remove(secrets).await?;
                base.remove(name);
            } else {
                problems.push(format!("add-on {name}: not pruned while another file has an error"));
            }
        }
        if base != before {
            self.write(STATE, &serde_json::to_vec(&base)?)?;
        }
        problems.extend(conflicts.iter().map(|name| {
            format!("add-on {name}: another member's conflicting version was kept; merge and remove this file")
        }));
        problems.extend(
            addons
                .iter()
                .filter_map(|(name, addon)| Some(format!("add-on {name}: {}", addon.error()?))),
        );
        Ok(problems)
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        revoada_log::write_file(&revoada_log::OsDisk, &self.0.join(name), content)
            .with_context(|| format!("failed to write {name}"))
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let found = fs::metadata(path)?;
    ensure!(
        found.is_file() && found.len() <= FILE_BYTES_MAX,
        "not a regular file, or larger than 16 MiB"
    );
    let mut content = Vec::new();
    fs::File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sync_writes_its_state_to_the_directory_that_it_listed() {
        let dir = tempfile::tempdir().unwrap();
        let (folder, moved) = (Folder(dir.path().join("addons")), dir.path().join("moved"));
        folder.write("a.yaml", b"").unwrap();
        let listing = folder.list().unwrap();
        let (_open, pinned) = folder.pin(&listing).unwrap().unwrap();
        fs::rename(&folder.0, &moved).unwrap();
        pinned.write(STATE, b"{}").unwrap();
        assert!(moved.join(STATE).exists() && !folder.0.exists());

        // The directory reappears after it was listed as missing.
        let empty = folder.list().unwrap();
        fs::rename(&moved, &folder.0).unwrap();
        assert!(folder.pin(&empty).unwrap().is_none());
    }

    #[test]
    fn changed_side_wins_and_an_edit_beats_a_removal() {
        let (a, b, c) = (Some("a"), Some("b"), Some("c"));
        for (local, remote, base, wanted) in [
            (a, a, None, Step::None),
            (a, None, None, Step::Upload),
            (b, a, a, Step::Upload),
            (b, None, a, Step::Upload),
            (None, a, None, Step::Download),
            (a, b, a, Step::Download),
            (None, b, a, Step::Download),
            (None, a, a, Step::RemoveInCluster),
            (a, None, a, Step::RemoveLocal),
            (b, c, a, Step::Conflict),
            (b, a, None, Step::Conflict),
        ] {
            assert_eq!(step(local, remote, base), wanted, "{local:?} {remote:?} {base:?}");
        }
    }
}
