//! Upgrade rollouts on one member: starting one, driving it as the leader, and restarting into the new binary.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_admin::api::UpgradeStatus;
use engenho_admin::release::{ReleaseRequest, ReleaseStatus};
use engenho_admin::snapshot::SnapshotSaver;
use engenho_host::machine_info::architecture;
use engenho_member::api::member_name;
use engenho_member::settings::minor_version;
use foundation::failure::refused;
use futures_util::future::{BoxFuture, LocalBoxFuture};
use revoada::Member;
use revoada_core::chain::{Build, UpgradeStep};
use revoada_core::release::{Approval, ReleaseRecord, verified_reason};
use revoada_core::state::{Restart, Rollout};
use revoada_core::{Hash32, MemberId};
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::binary::{self, Release};
use super::members::{self, Candidate};
use super::plan::{self, Next};
use super::trial::{self, Attempt};
use super::{release_keys, staging, verify};

const TICK: Duration = Duration::from_millis(500);

/// The leader stops a rollout that has made no progress for this long. The time covers a transfer, a trial and a
/// restart.
const STALL: Duration = Duration::from_secs(15 * 60);

/// Timeout for a member to fetch the binary after its restart was ordered.
const FETCH_DEADLINE: Duration = Duration::from_secs(5 * 60);

/// Time for gossip to report a member as healthy that has just started or changed its role.
const HEALTH_DEADLINE: Duration = Duration::from_secs(10);

/// The operator's choice of how the binaries of a rollout are approved.
enum Grounds {
    /// The manifest beside the binaries, if the cluster has a release key.
    Default,
    /// The manifest at this path.
    Manifest(PathBuf),
    /// The members ran the binaries before.
    Rollback,
}

/// The upgrade service of one member.
pub struct Upgrades {
    member: Member,
    snapshots: Arc<dyn SnapshotSaver>,
    data_dir: PathBuf,
    own_hash: OnceCell<Hash32>,
    /// Held while binaries are staged for a new rollout, so that the cleanup of the previous rollout does not remove
    /// them.
    starting: tokio::sync::Mutex<()>,
    restart_obstacle: Box<dyn Fn(&str) -> Option<String> + Send + Sync>,
}

impl Upgrades {
    /// Creates the service. [`Upgrades::lead`] and [`Upgrades::follow`] are its tasks.
    pub fn new(member: Member, snapshots: Arc<impl SnapshotSaver>, data_dir: &Path) -> Self {
        Self {
            member,
            snapshots,
            data_dir: data_dir.to_owned(),
            own_hash: OnceCell::new(),
            starting: tokio::sync::Mutex::default(),
            restart_obstacle: Box::new(|_| None),
        }
    }

    /// Sets a check that returns the reason why the named member must not restart yet. Such a reason refuses a new
    /// rollout, and makes a running one wait.
    pub fn with_restart_obstacle(mut self, check: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        self.restart_obstacle = Box::new(check);
        self
    }

    /// Returns the latest upgrade.
    pub fn status(&self) -> Option<UpgradeStatus> {
        let rollout = self.member.membership_view().state().rollout()?;
        let name = |id: &MemberId| member_name(&self.member, id);
        let skipped = self
            .candidates()
            .into_iter()
            .filter(|member| member.architecture.is_none());
        let phase = match rollout.end {
            None => "Running",
            Some((true, _)) => "Completed",
            Some((false, _)) => "Stopped",
        };
        Some(UpgradeStatus {
            block: rollout.block,
            version: rollout.version,
            builds: rollout.builds,
            phase: phase.to_owned(),
            reason: rollout.end.map(|(_, reason)| reason),
            done: rollout.done.iter().map(name).collect(),
            restarting: rollout.restart.map(|restart| name(&restart.member)),
            skipped: skipped.map(|member| member.name).collect(),
        })
    }

    /// Returns the release keys and the verified signatures, if the cluster has any.
    pub fn release_status(&self) -> Option<ReleaseStatus> {
        let mut status = release_keys::status(&self.member)?;
        let skipped = self
            .candidates()
            .into_iter()
            .filter(|member| member.architecture.is_none());
        status.opted_out = skipped.map(|member| member.name).collect();
        Some(status)
    }

    /// Changes the release keys, or begins a rollout under them.
    pub fn release(&self, request: ReleaseRequest) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            match request {
                ReleaseRequest::Start { binaries, manifest } => {
                    self.begin(&binaries, Grounds::Manifest(manifest)).await
                }
                ReleaseRequest::RollBack(binaries) => self.begin(&binaries, Grounds::Rollback).await,
                ReleaseRequest::AddKeys(pem) => release_keys::add(&self.member, &pem).await,
                ReleaseRequest::RemoveKey(fingerprint) => release_keys::remove(&self.member, &fingerprint).await,
            }
        })
    }

    /// Checks a rollout against the current release keys, and returns its approval if it needs one.
    fn approval_of(&self, rollout: &Rollout) -> Result<Option<Approval>> {
        Ok(release_keys::history(&self.member).check(rollout)?.cloned())
    }

    fn running(&self) -> Option<Rollout> {
        self.member
            .membership_view()
            .state()
            .rollout()
            .filter(|rollout| rollout.end.is_none())
    }

    /// Waits until a rollout is running.
    async fn started(&self) {
        let mut views = self.member.watch_membership_view();
        while self.running().is_none() && views.changed().await.is_ok() {}
    }

    fn candidates(&self) -> Vec<Candidate> {
        members::candidates(&self.member)
    }

    /// Checks and stages one binary for each architecture, and begins the rollout.
    pub fn start<'a>(&'a self, paths: &'a [PathBuf]) -> BoxFuture<'a, Result<()>> {
        self.begin(paths, Grounds::Default)
    }

    fn begin<'a>(&'a self, paths: &'a [PathBuf], grounds: Grounds) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let _starting = self.starting.lock().await;
            if self.running().is_some() {
                return Err(refused(
                    "an upgrade is already in progress: see `engenho upgrade status`, or run `engenho upgrade abort`",
                ));
            }
            self.member.require_base_level().await?;
            let staged = self.stage(paths, grounds).await;
            let (version, builds, approval) = staged.map_err(|error| {
                self.clean_up();
                refused(format!("{error:#}"))
            })?;
            if let Some(approval) = approval {
                let builds = builds.iter().map(|build| build.hash).collect();
                release_keys::record(&self.member, ReleaseRecord::Upgrade { builds, approval }).await?;
            }
            let reason = format!(
                "started by {} at {}",
                engenho_admin::caller(),
                member_name(&self.member, &self.member.id())
            );
            Ok(self
                .member
                .record_upgrade(UpgradeStep::Begin { version, builds }, &reason)
                .await?)
        })
    }

    /// Returns the members once all are healthy.
    async fn healthy_members(&self) -> Result<Vec<Candidate>> {
        let deadline = Instant::now() + HEALTH_DEADLINE;
        loop {
            let members = self.candidates();
            let Some(member) = members.iter().find(|member| !member.is_healthy) else {
                return Ok(members);
            };
            ensure!(
                Instant::now() < deadline,
                "{} is not healthy: start it, or remove it with `engenho expel`, \
                 with --disk-is-safe if its disk is destroyed or still yours",
                member.name
            );
            tokio::time::sleep(TICK / 5).await;
        }
    }

    /// Returns the approval for a new rollout, or `None` if the cluster has no release key.
    async fn approve(&self, paths: &[PathBuf], grounds: Grounds) -> Result<Option<Approval>> {
        let (keys, paths) = (release_keys::history(&self.member).keys().to_vec(), paths.to_vec());
        let given = match grounds {
            Grounds::Default if keys.is_empty() => return Ok(None),
            _ if keys.is_empty() => bail!(
                "the cluster has no release key, so nothing would be verified: add one with `engenho upgrade keys add`, \
                 or omit --manifest and --rollback"
            ),
            Grounds::Rollback => return Ok(Some(Approval::Rollback)),
            Grounds::Default => None,
            Grounds::Manifest(path) => Some(path),
        };
        let read = move || verify::manifest_of(&paths, given.as_deref(), &keys);
        Ok(Some(Approval::Signed(tokio::task::spawn_blocking(read).await??)))
    }

    async fn stage(&self, paths: &[PathBuf], grounds: Grounds) -> Result<(String, Vec<Build>, Option<Approval>)> {
        // A wrong file is reported without a wait.
        let architectures: Result<Vec<_>> = paths.iter().map(|path| binary::architecture(path)).collect();
        let (architectures, approval) = (architectures?, self.approve(paths, grounds).await?);
        let members = self.healthy_members().await?;
        let mut restarting = members.iter().filter(|member| member.architecture.is_some());
        if let Some(reason) = restarting.find_map(|member| (self.restart_obstacle)(&member.name)) {
            bail!(reason);
        }
        let mut needed: Vec<&str> = members
            .iter()
            .filter_map(|member| member.architecture.as_deref())
            .collect();
        needed.sort_unstable();
        needed.dedup();
        ensure!(
            !needed.is_empty(),
            "every member has opted out of upgrades: use their package manager"
        );
        let mut given = Vec::new();
        for (path, architecture) in paths.iter().zip(architectures) {
            let (name, needed_text) = (path.display(), needed.join(" and "));
            ensure!(
                needed.contains(&architecture),
                "{name} is built for {architecture}, but the members run on {needed_text}: give a binary for their \
                 platform"
            );
            ensure!(
                !given.contains(&architecture),
                "{name} is a second binary for {architecture}: give only one for each architecture"
            );
            given.push(architecture);
        }
        if let Some(missing) = needed.iter().find(|architecture| !given.contains(*architecture)) {
            bail!("no binary was given for the {missing} members: give one binary for each architecture");
        }
        let level = self.member.level();
        let signed = approval.as_ref().and_then(Approval::signed);
        let mut version = signed
            .map_or("unknown", |signed| signed.manifest().version())
            .to_owned();
        let mut builds = Vec::new();
        for (path, built_for) in paths.iter().zip(given) {
            let hash = staging::add(&self.data_dir, path).await?;
            let (staged, name) = (staging::path(&self.data_dir, hash), path.display().to_string());
            // The copy is verified, because the original can change.
            if let Some(approval) = &approval {
                verify::check(approval, &staged, &name, built_for).await?;
            }
            // Members of other architectures run this check before they restart.
            if built_for == architecture() {
                let release =
                    Release::check(&staged, &name, level, minor_version(&self.member.membership_view())).await?;
                if let Some(signed) = signed {
                    signed.manifest().check_version(&release.version)?;
                }
                version = release.version;
            }
            let architecture = built_for.to_owned();
            builds.push(Build { architecture, hash });
        }
        Ok((version, builds, approval))
    }

    /// Stops the running rollout. A member that is restarting finishes its restart.
    pub fn abort(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let name = member_name(&self.member, &self.member.id());
            let reason = format!("aborted by {} at {name}", engenho_admin::caller());
            Ok(self
                .member
                .record_upgrade(UpgradeStep::End { completed: false }, &reason)
                .await?)
        })
    }

    async fn record(&self, step: UpgradeStep, reason: &str) {
        if let Err(error) = self.member.record_upgrade(step, reason).await {
            tracing::warn!(%error, "failed to record a step of the upgrade");
        }
    }

    async fn fail(&self, reason: String) {
        tracing::error!(%reason, "stopping the upgrade");
        self.record(UpgradeStep::End { completed: false }, &reason).await;
    }

    fn clean_up(&self) {
        match std::fs::remove_dir_all(staging::dir(&self.data_dir)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(%error, "failed to remove staged binaries");
            }
            _ => {}
        }
    }

    /// Drives rollouts whenever this member is the leader. Never returns.
    pub fn lead(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut progress: Option<(Rollout, Instant)> = None;
            loop {
                tokio::time::sleep(TICK).await;
                let Some(rollout) = self
                    .running()
                    .filter(|_| self.member.watch_leadership().borrow().is_some())
                else {
                    progress = None;
                    self.started().await;
                    continue;
                };
                if let Err(error) = self.approval_of(&rollout) {
                    self.fail(error.to_string()).await;
                    continue;
                }
                progress = progress.filter(|(seen, _)| *seen == rollout);
                let since = progress.get_or_insert_with(|| (rollout.clone(), Instant::now())).1;
                let in_transition = self.member.membership_view().state().in_flight().is_some();
                let next = match plan::next(&rollout, &self.candidates(), self.member.id(), in_transition) {
                    // A witness has no keys, so another leader has to save the snapshot.
                    Next::Record(..) if rollout.done.is_empty() && !self.snapshots.is_possible() => Next::HandOver,
                    next @ Next::Record(UpgradeStep::Restart { member, .. }, _) => {
                        (self.restart_obstacle)(&member_name(&self.member, &member)).map_or(next, Next::Wait)
                    }
                    next => next,
                };
                match next {
                    Next::Wait(reason) if since.elapsed() > STALL => self.fail(reason).await,
                    Next::Wait(_) => {}
                    Next::HandOver => {
                        if let Err(error) = self.member.hand_over_leadership(Duration::from_secs(5)).await {
                            tracing::warn!(%error, "failed to transfer leadership before the upgrade");
                        }
                    }
                    Next::Record(step, reason) => {
                        let is_first = rollout.done.is_empty() && matches!(step, UpgradeStep::Restart { .. });
                        if is_first && let Err(error) = self.snapshots.save_automatic().await {
                            self.fail(format!("failed to save a snapshot first: {error:#}")).await;
                        } else {
                            self.record(step, &reason).await;
                        }
                    }
                }
            }
        })
    }

    /// Waits until a rollout orders this member to restart, and returns the path of the new binary, next to the
    /// installed one.
    pub fn follow(self: Arc<Self>) -> LocalBoxFuture<'static, PathBuf> {
        Box::pin(async move {
            let me = self.member.id();
            // The rollout whose binary was prefetched, and the restart that has failed.
            let (mut prefetched, mut failed) = (None, None::<(u64, String)>);
            let mut has_staged = true;
            loop {
                tokio::time::sleep(TICK).await;
                if trial::is_child() {
                    continue;
                }
                let Some(rollout) = self.running() else {
                    if has_staged && let Ok(_starting) = self.starting.try_lock() {
                        self.clean_up();
                        has_staged = false;
                    }
                    if !has_staged {
                        self.started().await;
                        has_staged = true;
                    }
                    continue;
                };
                has_staged = true;
                if let Some(restart) = rollout.restart.filter(|restart| restart.member == me) {
                    if let Some((_, reason)) = failed.as_ref().filter(|(block, _)| *block == restart.block) {
                        self.fail(reason.clone()).await;
                        continue;
                    }
                    match self.step(&rollout, restart).await {
                        Ok(Some(candidate)) => return candidate,
                        Ok(None) => {}
                        Err(error) => {
                            let name = member_name(&self.member, &me);
                            failed = Some((restart.block, format!("{name} stays on its old binary: {error:#}")));
                        }
                    }
                } else if prefetched.replace(rollout.block) != Some(rollout.block) {
                    // Prefetch the binary, so that the rollout does not depend on the member that started it.
                    let mine = rollout.builds.iter().find(|build| build.architecture == architecture());
                    if let Some(build) = mine
                        && self.approval_of(&rollout).is_ok()
                        && let Err(error) = self.prefetch(build.hash).await
                    {
                        tracing::warn!(error = %format!("{error:#}"), "failed to prefetch the new binary");
                    }
                }
            }
        })
    }

    /// Returns whether this member runs the binary with this hash.
    async fn runs(&self, hash: Hash32) -> Result<bool> {
        let own_hash = self
            .own_hash
            .get_or_try_init(|| binary::hash(Path::new(binary::RUNNING)));
        Ok(*own_hash.await? == hash)
    }

    /// Stages a rollout's binary, without a transfer if this member already runs it.
    async fn prefetch(&self, hash: Hash32) -> Result<()> {
        if !staging::path(&self.data_dir, hash).exists() && self.runs(hash).await? {
            staging::add(&self.data_dir, Path::new(binary::RUNNING)).await?;
        }
        staging::fetch(&self.member, &self.data_dir, hash).await
    }

    /// Returns the end of the reason of this member's `Done` block. It names a signer only if the running binary verifies.
    async fn verified_suffix(&self, rollout: &Rollout) -> String {
        if let Ok(Some(approval)) = self.approval_of(rollout)
            && let Some(signed) = approval.signed()
            && verify::check(&approval, Path::new(binary::RUNNING), "", architecture())
                .await
                .is_ok()
        {
            return verified_reason(signed.signer());
        }
        String::new()
    }

    /// Records this member's completed restart, or prepares the restart and returns the new binary.
    async fn step(&self, rollout: &Rollout, restart: Restart) -> Result<Option<PathBuf>> {
        let Restart { block, member, hash } = restart;
        if self.runs(hash).await? {
            let is_witness = self
                .member
                .membership_view()
                .chain()
                .member(&member)
                .is_some_and(|me| me.witness);
            if trial::is_healthy(&self.member.status(), is_witness) {
                let suffix = self.verified_suffix(rollout).await;
                let reason = format!("runs engenho {}{suffix}", engenho_host::VERSION);
                self.record(UpgradeStep::Done { member, hash }, &reason).await;
            }
            return Ok(None);
        }
        if let Some(attempt) = Attempt::read(&self.data_dir).filter(|attempt| attempt.block == block) {
            bail!(
                attempt
                    .error
                    .unwrap_or_else(|| "the restart was interrupted".to_owned())
            );
        }
        self.approval_of(rollout)?;
        let deadline = Instant::now() + FETCH_DEADLINE;
        while let Err(error) = staging::fetch(&self.member, &self.data_dir, hash).await {
            if Instant::now() > deadline || self.running().is_none() {
                return Err(error);
            }
            tokio::time::sleep(4 * TICK).await;
        }
        let staged = staging::path(&self.data_dir, hash);
        let candidate = tokio::task::spawn_blocking(move || trial::copy_beside_installed(&staged)).await??;
        ensure!(
            binary::hash(&candidate).await? == hash,
            "its copy of the new binary is damaged"
        );
        // The keys may have changed during the transfer. This copy is the file that runs and is installed.
        let approval = self.approval_of(rollout)?;
        if let Some(approval) = &approval {
            verify::check(approval, &candidate, "the new binary", architecture()).await?;
        }
        let release = Release::check(
            &candidate,
            "the new binary",
            self.member.membership_view().state().level(),
            minor_version(&self.member.membership_view()),
        )
        .await?;
        if let Some(signed) = approval.as_ref().and_then(Approval::signed) {
            signed.manifest().check_version(&release.version)?;
        }
        self.approval_of(rollout)?;
        if self.running().and_then(|rollout| rollout.restart) != Some(restart) {
            return Ok(None);
        }
        Attempt { block, error: None }
            .write(&self.data_dir)
            .context("failed to record the restart")?;
        tracing::info!(hash = %hash.short(), "restarting into a new binary");
        Ok(Some(candidate.keep()?))
    }
}
