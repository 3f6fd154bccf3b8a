//! Two-way synchronisation between a member's add-ons directory and the add-on Secrets in the cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, anyhow, bail, ensure};
use engenho_client::Api;
use foundation::finding::Finding;
use foundation::paths::{ADDON_EPOCH_FILE, ADDON_HASHES_FILE};
use k8s_openapi::api::core::v1::Secret;

use crate::folder::{CONFLICT, Folder, Listing, REMOVED, Stamp};
use crate::manifest;
use crate::plan::Pending;
use crate::prune::Now;
use crate::secret::{self, Addon, Stored, Upload};
use crate::skip::{self, SKIP, SUBFOLDER_NOTE};

/// Time for which a file must be missing to count as removed. Editors rename a file away while they save it.
const MISSING_S: u64 = 3;
/// Maximum number of warnings of each type.
const WARNINGS_MAX: usize = 20;

pub(crate) const EMPTY: &str =
    "the file is empty or has no objects, so its last version stays in force; to prune its objects, remove the file";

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

/// The inputs of one synchronisation.
pub(crate) struct Context<'a> {
    pub secrets: &'a Api<Secret>,
    pub listing: &'a Listing,
    /// Only a replica downloads files that it never had.
    pub is_replica: bool,
    /// False below the base format level.
    pub with_subfolders: bool,
    /// Identifies the cluster's epoch. A restore or a recovery starts a new epoch, whose files may be older than ours.
    pub origin: &'a (dyn Fn() -> String + Sync),
    pub now: Now,
}

/// The result of one synchronisation.
#[derive(Default)]
pub(crate) struct Report {
    pub findings: Vec<Finding>,
    /// True if another synchronisation is needed even if nothing changes.
    pub needs_retry: bool,
}

/// The memory between synchronisations.
#[derive(Default)]
pub(crate) struct Syncer {
    /// The hash of each local file, and the reason that it is invalid. A file is read again only when it changes.
    known: BTreeMap<String, (Stamp, String, Option<String>)>,
    /// The uptime at which each file was first missed.
    missing_since_s: BTreeMap<String, u64>,
}

/// The outcome for one file.
enum Synced {
    /// Both sides have this hash, or no file.
    At(Option<String>),
    /// A change that removes objects: a new version, or the removal of the file.
    Shrinks(Option<Upload>),
    /// The file is one of k3s's components, and is not applied.
    Packaged,
}

/// The state of one synchronisation.
struct Pass<'a> {
    cx: &'a Context<'a>,
    folder: &'a Folder,
    stored_bytes: usize,
    /// The files that are open for writing. They are searched for only when a file has changed.
    open: Option<BTreeSet<String>>,
}

impl Syncer {
    /// Synchronises both sides. Returns `None` if the directory has changed since it was listed, or the epoch changes.
    pub(crate) async fn sync(&mut self, folder: &Folder, cx: &Context<'_>) -> Result<Option<Report>> {
        let Some((_open, folder)) = folder.pin(cx.listing, cx.with_subfolders)? else {
            return Ok(None);
        };
        let current = (cx.origin)();
        let Stored { addons, queue } = secret::list(cx.secrets).await?;
        if (cx.origin)() != current {
            return Ok(None);
        }
        let stored: BTreeMap<String, String> =
            serde_json::from_slice(&folder.read(ADDON_HASHES_FILE).unwrap_or_default()).unwrap_or_default();
        let origin = folder.read(ADDON_EPOCH_FILE).ok();
        // With another origin, a difference does not show which side is newer, and absence is no removal.
        let is_foreign = origin.as_ref().is_some_and(|origin| origin != current.as_bytes());
        let before = if is_foreign { BTreeMap::new() } else { stored.clone() };
        let (conflicts, names): (BTreeSet<&String>, BTreeSet<&String>) = cx
            .listing
            .keys()
            .chain(addons.keys())
            .chain(before.keys())
            .partition(|name| name.ends_with(CONFLICT));
        self.known
            .retain(|name, (stamp, ..)| cx.listing.get(name) == Some(&Some(*stamp)));
        self.missing_since_s
            .retain(|name, _| before.contains_key(name) && !cx.listing.contains_key(name));

        let stored_bytes = addons.values().map(Addon::stored_bytes).sum();
        let mut pass = Pass {
            cx,
            folder: &folder,
            stored_bytes,
            open: None,
        };
        let (mut base, mut problems, mut shrinking) = (before.clone(), Vec::new(), Vec::new());
        let (mut packaged, mut unlisted) = (Vec::new(), BTreeSet::new());
        for name in names.into_iter().filter(|name| secret::is_manifest(name)) {
            if skip::is_skipped(cx.listing, name) {
                continue;
            }
            if let Some(subfolder) = skip::unlisted_folder(cx.listing, name) {
                unlisted.insert(subfolder);
                continue;
            }
            let addon = addons.get(name);
            match (self.sync_file(&mut pass, name, addon, before.get(name)).await, addon) {
                (Ok(Synced::At(Some(hash))), _) => drop(base.insert(name.clone(), hash)),
                (Ok(Synced::Shrinks(upload)), Some(addon)) => shrinking.push((name, addon, upload)),
                (Ok(Synced::Packaged), _) => packaged.push(name.as_str()),
                (Ok(_), _) => drop(base.remove(name)),
                (Err(error), _) => problems.push(failure(name, &format!("{error:#}"), "")),
            }
        }
        // Postpone removals after an error: the objects may have moved to the file that failed.
        let (may_remove, mut is_waiting) = (problems.is_empty(), false);
        for (name, addon, upload) in shrinking {
            let done = match upload {
                _ if !may_remove => Err(anyhow!("not pruned or updated while another file has an error")),
                Some(upload) => pass
                    .upload(name, &upload, Some(addon))
                    .await
                    .map(|()| base.insert(name.clone(), upload.hash)),
                None if cx.now.uptime_s
                    < *self.missing_since_s.entry(name.clone()).or_insert(cx.now.uptime_s) + MISSING_S =>
                {
                    is_waiting = true;
                    continue;
                }
                None => pass.remove(name, addon).await.map(|()| base.remove(name)),
            };
            problems.extend(done.err().map(|error| failure(name, &format!("{error:#}"), "")));
        }
        if base != stored {
            folder.write_state(ADDON_HASHES_FILE, &serde_json::to_vec(&base)?)?;
        }
        if is_foreign || (origin.is_none() && !base.is_empty()) {
            folder.write_state(ADDON_EPOCH_FILE, current.as_bytes())?;
        }

        problems.extend(conflicts.iter().map(|name| {
            let cause = "this member's version differed from the cluster's, after a concurrent edit or a restore";
            failure(name, cause, "merge and remove this file")
        }));
        problems.extend(
            addons
                .iter()
                .filter_map(|(name, addon)| Some(failure(name, addon.error()?, ""))),
        );
        let needs_retry = is_waiting || !problems.is_empty();
        let findings = [
            shorten(notices(&folder, cx, &packaged, &unlisted), "subfolders are left out"),
            shorten(problems, "add-on files have errors"),
            announcements(queue.pending),
        ];
        Ok(Some(Report {
            findings: findings.concat(),
            needs_retry,
        }))
    }

    async fn sync_file(
        &mut self,
        pass: &mut Pass<'_>,
        name: &str,
        addon: Option<&Addon>,
        base: Option<&String>,
    ) -> Result<Synced> {
        let (cx, folder, now_ms) = (pass.cx, pass.folder, pass.cx.now.unix_s * 1000);
        if let Some(stamp) = cx.listing.get(name).filter(|_| !self.known.contains_key(name)) {
            let hash = secret::hash(&folder.read(name)?);
            self.known
                .insert(name.to_owned(), (stamp.unwrap_or_default(), hash, None));
            tokio::task::yield_now().await;
        }
        let (known, remote) = (self.known.get_mut(name), addon.and_then(Addon::hash));
        let step = step(
            known.as_ref().map(|(_, hash, _)| &**hash),
            remote,
            base.map(String::as_str),
        );
        // A copy that is already in force, as after an upgrade, goes on being applied.
        if matches!(step, Step::Upload | Step::Conflict)
            && skip::is_packaged(name, || folder.read(name).ok())
            && !skip::is_packaged(name, || addon?.content().ok())
        {
            return Ok(Synced::Packaged);
        }
        match (step, known, addon) {
            (Step::Upload, Some((.., Some(error))), _) => bail!("{error}"),
            (Step::Upload, Some((.., error)), _) => {
                pass.require_closed(name).await?;
                let content = folder.read(name)?;
                pass.require_unchanged(name)?;
                let (upload, objects) = prepare(content)
                    .await
                    .inspect_err(|cause| *error = Some(format!("{cause:#}")))?;
                // Until the stored version is applied, its objects are unknown.
                let is_unknown = addon.is_some_and(|addon| addon.hash().is_some() && !addon.is_applied());
                let inventory = addon.and_then(|addon| addon.inventory().ok()).unwrap_or_default();
                ensure!(!objects.is_empty() || (inventory.is_empty() && !is_unknown), EMPTY);
                upload.reserve(&mut pass.stored_bytes, addon)?;
                if inventory
                    .into_iter()
                    .any(|entry| !objects.contains(&(entry.resource.kind, entry.name)))
                {
                    return Ok(Synced::Shrinks(Some(upload)));
                }
                pass.upload(name, &upload, addon).await?;
                return Ok(Synced::At(Some(upload.hash)));
            }
            (Step::Download, None, _) if !cx.is_replica => return Ok(Synced::At(None)),
            (Step::Download | Step::Conflict, known, Some(addon)) => {
                if known.is_some() {
                    pass.require_closed(name).await?;
                }
                folder.require_unlinked(name)?;
                pass.require_unchanged(name)?;
                let conflict = (step == Step::Conflict).then(|| format!("{name}{CONFLICT}"));
                folder.write(name, &addon.content()?, conflict.as_deref(), now_ms)?;
            }
            (Step::RemoveLocal, ..) => {
                folder.require_unlinked(name)?;
                pass.require_unchanged(name)?;
                folder.rename(name, &format!("{REMOVED}/{name}"), now_ms)?;
                tracing::info!(
                    file = name,
                    "add-on was removed in the cluster; moved its file to {REMOVED}"
                );
            }
            (Step::RemoveInCluster, ..) => return Ok(Synced::Shrinks(None)),
            _ => {}
        }
        Ok(Synced::At(remote.map(str::to_owned)))
    }
}

/// Returns the warnings about files that are left out without the user's `.skip` file.
///
/// Earlier releases ignored subfolders, so they may hold old or disabled files. Each gets a `.skip` file before the
/// cluster can apply subfolders.
fn notices(folder: &Folder, cx: &Context<'_>, packaged: &[&str], unlisted: &BTreeSet<&str>) -> Vec<Finding> {
    let skipped = |message: String, remedy: &str| Finding::notice("AddonsSkipped", message, remedy);
    let unusable = |message: String, remedy: &str| Finding::warning("AddonsUnreadable", message, remedy);
    let mut notices = Vec::from_iter((!packaged.is_empty()).then(|| {
        let names = packaged.join(", ");
        skipped(
            format!("add-ons {names}: these are k3s's own components, and are not applied"),
            "remove the files, or rename one to apply it",
        )
    }));
    notices.extend(unlisted.iter().map(|subfolder| {
        unusable(format!(
            "add-ons in {subfolder}: the symlink's target is empty or unreadable, so their last versions stay in force"
        ), "mount or repair the target, or remove the symlink")
    }));
    for (path, stamp) in cx.listing {
        if let Some(subfolder) = path.strip_suffix('/').filter(|_| !cx.with_subfolders)
            && let Err(error) = folder.skip(subfolder)
        {
            let message = format!("add-ons: failed to write {subfolder}{SKIP}: {error}");
            notices.push(unusable(
                message,
                "make the folder writable, or create that file yourself",
            ));
        }
        let is_note = stamp.is_some_and(|(_, size, ..)| size == SUBFOLDER_NOTE.len() as u64);
        if let Some(subfolder) = path.strip_suffix(SKIP).filter(|_| is_note) {
            notices.push(skipped(
                format!("add-ons in {subfolder}/ are not applied, as before format level 6"),
                &format!("to apply them, remove {path}; to leave them out, empty that file"),
            ));
        }
    }
    notices
}

fn failure(name: &str, cause: &str, remedy: &str) -> Finding {
    Finding::warning("AddonFailed", format!("add-on {name}: {cause}"), remedy).about("addon", name)
}

/// Checks a file, and returns it with the kinds and names of its objects.
async fn prepare(content: Vec<u8>) -> Result<(Upload, BTreeSet<(String, String)>)> {
    let (upload, content) = tokio::task::spawn_blocking(|| (Upload::new(&content), content)).await?;
    let (upload, objects) = (upload?, manifest::parse_in_background(content).await?);
    Ok((
        upload,
        objects
            .into_iter()
            .map(|object| (object.kind.kind, object.name))
            .collect(),
    ))
}

/// Returns the warnings about objects that wait to be pruned.
pub(crate) fn announcements(mut pending: Vec<Pending>) -> Vec<Finding> {
    // A Namespace or CRD takes other objects with it, so it must not be among those that are only counted.
    pending.sort_by_key(|pending| {
        (
            pending.entry.resource.kind != "Namespace",
            pending.entry.namespace.is_some(),
        )
    });
    shorten(
        pending.iter().filter_map(Pending::announcement).collect(),
        "removed objects of add-ons are not pruned",
    )
}

fn shorten(mut findings: Vec<Finding>, what: &str) -> Vec<Finding> {
    let more = findings.len().saturating_sub(WARNINGS_MAX);
    findings.truncate(WARNINGS_MAX);
    findings.extend((more > 0).then(|| Finding::notice("Omitted", format!("{more} more {what}"), "")));
    findings
}

impl Pass<'_> {
    async fn require_closed(&mut self, name: &str) -> Result<()> {
        if self.open.is_none() {
            let (folder, listing) = (Folder(self.folder.0.clone()), self.cx.listing.clone());
            self.open = Some(tokio::task::spawn_blocking(move || folder.open_for_writing(&listing)).await?);
        }
        ensure!(
            !self.open.as_ref().is_some_and(|open| open.contains(name)),
            "the file is still open for writing; it is applied once it is closed"
        );
        Ok(())
    }

    fn require_unchanged(&self, name: &str) -> Result<()> {
        let listed = self.cx.listing.get(name).copied().flatten();
        ensure!(self.folder.stamp(name) == listed, "the file is still being changed");
        Ok(())
    }

    async fn upload(&self, name: &str, upload: &Upload, current: Option<&Addon>) -> Result<()> {
        upload.store(self.cx.secrets, name, current).await?;
        if let Some(content) = current.and_then(|current| current.content().ok()) {
            warn_unless_kept(name, self.folder.keep(name, &content, self.cx.now.unix_s * 1000));
        }
        Ok(())
    }

    async fn remove(&self, name: &str, addon: &Addon) -> Result<()> {
        self.require_unchanged(name)?;
        if let Ok(content) = addon.content() {
            let path = format!("{REMOVED}/{name}");
            warn_unless_kept(
                name,
                self.folder.write(&path, &content, None, self.cx.now.unix_s * 1000),
            );
        }
        tracing::info!(file = name, "add-on file was removed; its last version is in {REMOVED}");
        addon.remove(self.cx.secrets).await
    }
}

/// The user has already replaced or removed this version, so a full disk does not hold the change back.
fn warn_unless_kept(file: &str, kept: Result<()>) {
    if let Err(error) = kept {
        tracing::warn!(
            file,
            error = format!("{error:#}"),
            "failed to keep the previous version of an add-on"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
