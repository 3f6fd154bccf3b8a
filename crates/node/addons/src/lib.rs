//! Add-on manager. Manifests in `DATA_DIR/addons` are stored in the cluster, copied to the directories of the other
//! replicas, applied by the leader, and pruned some time after they are removed.

mod apply;
mod folder;
pub mod manifest;
mod objects;
mod operators;
mod plan;
mod prune;
pub mod refusal;
mod secret;
mod skip;
mod sync;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use engenho_apiserver::Identity;
use engenho_client::{Api, Selector, Subscription, Watch, WatchEvent, WatchGroup};
use engenho_member::api::ApiRouter;
use foundation::Backoff;
use foundation::cached_stat::Version;
use foundation::finding::{Finding, Findings};
use futures_util::future::{BoxFuture, OptionFuture};
use k8s_openapi::api::core::v1::Secret;
use revoada::Member;
use tokio::time::Instant;

use self::folder::{Folder, Listing};
use self::prune::{Now, Pruner};
use self::sync::Syncer;

/// Polling interval of the directory. Two consecutive listings must agree, so that a file is not read while it grows.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Interval of the check whether an import has finished.
const HELD_RECHECK: Duration = Duration::from_secs(5);
const RECONCILE_DEADLINE: Duration = Duration::from_secs(600);
/// Time after which a listing that has not ended causes a warning.
const LISTING_PATIENCE: Duration = Duration::from_secs(10);

/// Lists the directory on the blocking pool, because a symlink in it can lead to a share that hangs. `bare` keeps the
/// version at which it had no entry at all, which makes the polls of an unused directory cheap.
async fn list(
    folder: &Folder,
    with_subfolders: bool,
    findings: &Findings,
    bare: &mut Option<Version>,
) -> Result<Listing, Finding> {
    let version = Version::of(&folder.0);
    if version.is_some() && version == *bare {
        return Ok(Listing::new());
    }
    let (copy, path) = (Folder(folder.0.clone()), folder.0.display());
    let listing = tokio::task::spawn_blocking(move || {
        let listing = copy.list(with_subfolders)?;
        let is_bare = listing.is_empty() && std::fs::read_dir(&copy.0).is_ok_and(|mut all| all.next().is_none());
        std::io::Result::Ok((listing, is_bare))
    });
    let report = |is_slow: bool| {
        let message = format!("no add-on is applied, because reading {path} hangs");
        let finding = Finding::warning("AddonsUnreadable", message, "check its disk and its symlinks");
        findings.set("add-on folder", is_slow.then_some(finding));
    };
    let listing = report_if_slow(listing, report).await;
    let listing = listing.unwrap_or_else(|error| Err(error.into()));
    *bare = version.filter(|_| matches!(listing, Ok((_, true))));
    listing.map(|(listing, _)| listing).map_err(|error| {
        Finding::warning(
            "AddonsUnreadable",
            format!("failed to read {path}: {error}"),
            "check its permissions and its symlinks",
        )
    })
}

/// Awaits `work`. If that outlasts [`LISTING_PATIENCE`], it reports true then, and false at the end.
async fn report_if_slow<T>(mut work: impl Future<Output = T> + Unpin, report: impl Fn(bool)) -> T {
    if let Ok(done) = tokio::time::timeout(LISTING_PATIENCE, &mut work).await {
        return done;
    }
    report(true);
    let done = work.await;
    report(false);
    done
}

/// Gives each subfolder of `dir` a `.skip` file. Call it before the format level of older data rises: the release that
/// wrote it ignored subfolders, so they may hold old or disabled files.
pub fn skip_subfolders(dir: &std::path::Path) -> std::io::Result<()> {
    let folder = Folder(dir.to_owned());
    // Nothing is applied from a directory that cannot be listed, and the add-on manager reports it.
    let listing = folder.list(false).unwrap_or_default();
    let mut subfolders = listing.keys().filter_map(|path| path.strip_suffix('/'));
    subfolders.try_for_each(|subfolder| folder.skip(subfolder))
}

/// Returns the task that synchronises and applies the add-ons in `dir`. The task never ends.
pub fn manage(
    member: Member,
    router: Arc<ApiRouter>,
    watches: WatchGroup,
    dir: PathBuf,
    findings: Arc<Findings>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // Create the directory only so that users find it. A missing directory is downloaded again.
        let _ = std::fs::create_dir(&dir);
        let folder = Folder(dir);
        let user = Identity {
            user: "system:engenho:addons".into(),
            groups: vec!["system:masters".into()],
            ..Identity::default()
        };
        let client = Arc::clone(&router).client(user).in_group(&watches);
        let secrets: Api<Secret> = client.namespaced("kube-system");
        // The watch is only a trigger: each reconcile reads the current state. It runs while add-ons are in use.
        let watch = || secrets.watch(Watch::new(Selector::labels(secret::LABEL)).paged().uncached());
        let mut changes: Option<Subscription<Secret>> = None;
        let mut tick = Box::pin(member.tick(Duration::ZERO));
        let mut seen = None;
        let mut bare = None;
        let mut due = None;
        let mut backoff = Backoff::new(INTERVAL, RETRY_MAX);
        let (mut syncer, mut pruner, mut pruner_term) = (Syncer::default(), Pruner::default(), None);
        let started = Instant::now();
        let now = || Now {
            unix_s: member.clock().unix_ms() / 1000,
            uptime_s: started.elapsed().as_secs(),
        };
        // The number of the epoch is not enough, because two restores of one snapshot start epochs of the same number.
        let current_origin = || match member.membership_view().last_recovery() {
            Some(block) => block.hash().to_string(),
            None => member.cluster().to_string(),
        };
        loop {
            tokio::select! {
                () = &mut tick => tick.set(member.tick(INTERVAL)),
                Some(change) = OptionFuture::from(changes.as_mut().map(Subscription::next)) => {
                    if !matches!(change, WatchEvent::Failed(_)) {
                        due = Some(Instant::now());
                    }
                    continue;
                }
            }
            // Below that level, a leader of 0.4.0 would not see a file in a subfolder, and prune its objects.
            let with_subfolders = revoada_core::format::has_base(member.level());
            if member.class() == Some(revoada_core::Class::Node) {
                let listing = list(&folder, with_subfolders, &findings, &mut bare).await;
                let has_files = listing.is_ok_and(|listing| !listing.is_empty());
                let message = format!("{} is ignored on a member of class node", folder.0.display());
                let finding = Finding::warning("AddonsIgnored", message, "move the manifests to a control member");
                findings.set("add-ons", has_files.then_some(finding));
                findings.clear("add-on sync");
                // An open watch would keep the closed replica's store in memory.
                (seen, changes) = (None, None);
                continue;
            }
            let listing = list(&folder, with_subfolders, &findings, &mut bare).await;
            let view = member.membership_view();
            let is_replica = view.chain().member(&member.id()).is_some_and(|me| me.role.is_replica());
            let origin = current_origin();
            let term = *member.watch_leadership().borrow();
            if is_replica || listing.as_ref().is_ok_and(|listing| !listing.is_empty()) {
                changes.get_or_insert_with(watch);
            }
            let state = Some((listing.clone(), is_replica, term, origin.clone()));
            if state != seen {
                let was_unreadable = matches!(seen, Some((Err(_), ..)));
                if listing.is_err() || was_unreadable {
                    findings.set("add-ons", listing.err());
                }
                if pruner_term != Some((term, origin.clone())) {
                    (pruner, pruner_term) = (Pruner::default(), Some((term, origin)));
                }
                (seen, due) = (state, Some(Instant::now()));
                backoff.reset();
                continue;
            }
            if changes.is_none() || !router.is_open() || due.take_if(|due| *due <= Instant::now()).is_none() {
                continue;
            }
            // Returns whether to retry, and the time until pruning needs the next pass.
            let pass = async {
                let needs_retry = match &listing {
                    Ok(listing) => {
                        let cx = sync::Context {
                            secrets: &secrets,
                            listing,
                            is_replica,
                            with_subfolders,
                            origin: &current_origin,
                            now: now(),
                        };
                        syncer.sync(&folder, &cx).await.map(|report| {
                            report.is_none_or(|report| {
                                findings.set("add-ons", report.findings);
                                report.needs_retry
                            })
                        })
                    }
                    // The leader still applies the files of other members, and deletions are still announced.
                    Err(error) => secret::list(&secrets).await.map(|stored| {
                        findings.set(
                            "add-ons",
                            [vec![error.clone()], sync::announcements(stored.queue.pending)].concat(),
                        );
                        true
                    }),
                };
                let next = match term {
                    // An import may yet bring the objects that a file names, or that keep another from being pruned.
                    Some(_) if router.is_held() => {
                        pruner = Pruner::default();
                        Some(HELD_RECHECK)
                    }
                    Some(_) => apply::reconcile(&client, &secrets, &mut pruner, &now).await?,
                    None => None,
                };
                anyhow::Ok((needs_retry?, next))
            };
            let outcome = tokio::time::timeout(RECONCILE_DEADLINE, Box::pin(pass)).await;
            let pause = backoff.next_delay();
            let (needs_retry, next) = match outcome.unwrap_or_else(|late| Err(late.into())) {
                Ok(outcome) => {
                    findings.clear("add-on sync");
                    outcome
                }
                Err(error) => {
                    if pause == RETRY_MAX {
                        let message = format!("failed to synchronise add-ons: {error}");
                        findings.set(
                            "add-on sync",
                            [Finding::warning("AddonSyncFailed", message, "see the member's log")],
                        );
                    }
                    (true, None)
                }
            };
            due = next
                .into_iter()
                .chain(needs_retry.then_some(pause))
                .min()
                .map(|wait| Instant::now() + wait);
            if !needs_retry {
                backoff.reset();
            }
        }
    })
}
