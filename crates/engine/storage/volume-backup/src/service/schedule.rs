//! The schedule of volume backups, which runs one job at a time.

use std::time::{Duration, Instant};

use anyhow::Result;
use engenho_volume_api::backups::VolumeBackup;
use foundation::finding::Finding;

use super::duty::{Peer, scheduled_node};
use super::state::FairQueue;
use super::volumes::{Storage, holders};
use super::{PERIOD, Service};
use crate::catalog::Source;
use crate::job::{Job, Report};
use crate::{ClaimName, Schedule, api, now_ms};

const PRUNE_INTERVAL_MS: u64 = 24 * 3_600_000;
/// Delay after a prune that failed or found the repository in use.
const PRUNE_RETRY_MS: u64 = 3_600_000;

const UNATTENDED: &str = "no member with a backup schedule has a current copy of the volume: \
    run `engenho config set volume-backup-repository`";

/// This member's part in the scheduled backups of a volume.
pub(super) enum Duty {
    /// It makes them. It may create the repository, unless an older release may have used the location.
    Own { source: Source, may_create: bool },
    /// Nobody makes them any more.
    Unattended(Source),
    /// Another member makes them, or the volume needs none.
    Excluded,
}

impl Service {
    pub(super) async fn run_schedule(&self) {
        let schedule = self.backups.config.schedule.as_ref();
        let interval = schedule.map(|schedule| schedule.interval);
        let (mut is_idle, mut queue) = (true, FairQueue::default());
        self.update(|_| ()).await;
        loop {
            // The first pause also lets the API and the kubelet start.
            if is_idle {
                tokio::time::sleep(interval.unwrap_or(PERIOD).clamp(Duration::from_secs(1), PERIOD)).await;
            }
            self.follow_volumes(interval).await;
            let Some(schedule) = schedule else { continue };
            let due = self.with_state(|state| state.next_due(&queue, schedule.interval, now_ms()));
            is_idle = due.is_none();
            if let Some(record) = due {
                let started = Instant::now();
                Box::pin(self.take_turn(schedule, &record)).await;
                self.with_state(|state| queue.charge(state, &record, started, Instant::now()));
            }
            self.prune(schedule).await;
        }
    }

    /// Drops the records of deleted volumes, and adds those of new ones if there is a schedule.
    async fn follow_volumes(&self, interval: Option<Duration>) {
        if interval.is_none() && self.with_state(|state| state.volumes.is_empty()) {
            return self.changed.notify_one();
        }
        let Ok(volumes) = self.held().await else {
            return;
        };
        // The record of a volume that has left this node stays until another member has taken its backups over.
        let mut left = self.with_state(|state| state.volumes.clone());
        left.retain(|name, _| volumes.iter().all(|held| held.volume != *name));
        let mut dropped = Vec::new();
        for (name, entry) in left {
            let may_stay = interval.is_some() && entry.had_backups();
            if !may_stay || matches!(Box::pin(self.duty_elsewhere(&entry.record)).await, Ok(Duty::Excluded)) {
                dropped.push(name);
            }
        }
        self.update(|state| {
            state.volumes.retain(|name, _| !dropped.contains(name));
            for held in &volumes {
                if (interval.is_some() && self.backs_up(held)) || state.volumes.contains_key(&held.volume) {
                    let record = &mut state
                        .entry(&self.node.name, &held.volume, &held.claim.to_string(), now_ms())
                        .record;
                    record.interval_seconds = interval.filter(|_| !record.excluded).unwrap_or_default().as_secs();
                }
            }
        })
        .await;
    }

    async fn take_turn(&self, schedule: &Schedule, record: &VolumeBackup) {
        let started_ms = now_ms();
        let is_saved = Box::pin(self.back_up(schedule, record)).await.unwrap_or(false);
        self.update(|state| {
            let entry = state.entry(&self.node.name, &record.volume, &record.claim, started_ms);
            entry.turn_ms = Some(if is_saved { started_ms } else { now_ms() });
            entry.needs_retry = !is_saved;
            if is_saved {
                state.repository.clone_from(&schedule.repository.location);
            }
        })
        .await;
    }

    pub(super) async fn duty(&self, record: &VolumeBackup, claim: &ClaimName) -> Result<Duty> {
        let found = self.find(claim).await?;
        let Some((held, bound)) = found.filter(|(held, _)| held.volume == record.volume) else {
            return Box::pin(self.duty_elsewhere(record)).await;
        };
        let seen = self.claim_opts_out(claim).await;
        let opts_out = self.with_state(|state| {
            let entry = state.entry(&self.node.name, &record.volume, &record.claim, now_ms());
            // An older release kept only whether it skipped the volume.
            *entry
                .opts_out
                .insert(seen.or(entry.opts_out).unwrap_or(record.excluded))
        });
        if bound.opts_out || opts_out {
            return Ok(Duty::Excluded);
        }
        let holders = match &held.storage {
            Storage::Directory(_) => vec![self.node.name.as_str()],
            Storage::Replica(volume) => holders(volume),
        };
        let peers = self.peers().await?;
        Ok(match scheduled_node(&record.claim, Some(&holders), &peers) {
            Some(node) if node == self.node.name => Duty::Own {
                source: bound.source,
                may_create: !peers.iter().any(Peer::has_unnamed_repository),
            },
            None if record.last.is_some() => Duty::Unattended(bound.source),
            _ => Duty::Excluded,
        })
    }

    /// Returns the duty for a volume of which this node has no copy.
    async fn duty_elsewhere(&self, record: &VolumeBackup) -> Result<Duty> {
        let claim = record
            .claim
            .parse()
            .ok()
            .filter(|_| record.last.is_some() && !record.excluded);
        let volume = self.persistent_volume(&record.volume).await?;
        let bound = volume
            .zip(claim)
            .and_then(|(volume, claim)| self.bound_to(&volume, &claim));
        let Some(bound) = bound.filter(|bound| !bound.opts_out) else {
            return Ok(Duty::Excluded);
        };
        let mut peers = self.peers().await?;
        peers.retain(|peer| peer.name != self.node.name);
        Ok(match scheduled_node(&record.claim, None, &peers) {
            Some(_) => Duty::Excluded,
            None => Duty::Unattended(bound.source),
        })
    }

    /// Returns whether a backup was saved, or `None` if the volume is excluded.
    async fn back_up(&self, schedule: &Schedule, record: &VolumeBackup) -> Option<bool> {
        let claim: ClaimName = record.claim.parse().ok()?;
        let source = match Box::pin(self.duty(record, &claim)).await {
            Ok(Duty::Own { source, may_create }) => Some((source, may_create)),
            Ok(Duty::Unattended(source)) => {
                self.record(&record.volume, &record.claim, Err(UNATTENDED.to_owned()))
                    .await;
                let message = format!("Scheduled backups have stopped, because {UNATTENDED}");
                self.events(&source).record("Warning", "BackupFailed", &message).await;
                return Some(false);
            }
            Err(error) if !record.excluded => {
                let reason = format!("{error:#}");
                self.record(&record.volume, &record.claim, Err(reason)).await;
                return Some(false);
            }
            _ => None,
        };
        let started_ms = now_ms();
        self.with_state(|state| {
            let entry = state.entry(&self.node.name, &record.volume, &record.claim, started_ms);
            // A volume that another node backs up must not look like one that has opted out.
            entry.opts_out.get_or_insert(record.excluded);
            let record = &mut entry.record;
            record.excluded = source.is_none();
            record.error.take_if(|_| source.is_none());
        });
        let (source, may_create) = source?;
        let job = Job::Backup {
            repository: schedule.repository.clone(),
            data_dir: self.backups.data_dir.clone(),
            claim,
            keep: schedule.keep,
            may_create,
        };
        let report = self.run_job(schedule, &job).await;
        let report = report.unwrap_or_else(|error| Report {
            error: Some(format!("{error:#}")),
            ..Report::default()
        });
        Box::pin(self.pass_on(&source, &report)).await;
        if let Some(reason) = report.error {
            self.record_failure(&source, reason).await;
        }
        // A failure after the transfer is not retried early: the extra backups would age out the older ones.
        Some(self.with_state(|state| {
            state.needs_prune |= report.needs_prune;
            let last = state
                .volumes
                .get(&record.volume)
                .and_then(|entry| entry.record.last.as_ref());
            last.is_some_and(|last| last.time_ms / 1_000 >= started_ms / 1_000)
        }))
    }

    /// Shows the warnings of a backup to those who can act on them.
    async fn pass_on(&self, source: &Source, report: &Report) {
        for warning in &report.warnings {
            tracing::info!(claim = %source.claim, ?warning, "volume backup completed with a warning");
        }
        if let Some(damage) = report.warnings.first().filter(|_| report.has_found_damage) {
            self.update(|state| (state.damage, state.is_suspect) = (Some(api::shorten(damage)), true))
                .await;
        }
        let retention = report.retention.iter();
        let retention = retention.map(|reason| {
            let message = format!("expired volume backups are kept: {reason}");
            Finding::notice("BackupsKept", message, "")
        });
        self.node.findings.set("volume backup retention", retention);
    }

    async fn prune(&self, schedule: &Schedule) {
        // A longer wait means that the clock was set back.
        let waiting = now_ms()..=now_ms() + PRUNE_INTERVAL_MS;
        if self.with_state(|state| !state.needs_prune || waiting.contains(&state.next_prune_ms)) {
            return;
        }
        let id = self.with_state(|state| state.identity_of(&schedule.repository).id);
        let job = Job::Prune(schedule.repository.clone(), id);
        let result = self.run_job(schedule, &job).await;
        let is_pruned = result.as_ref().is_ok_and(|report| !report.needs_prune);
        let finding = result.err().map(|error| {
            let message = format!("failed to prune the repository of volume backups: {error:#}");
            Finding::warning("BackupPruneFailed", message, "run `engenho volume check`")
        });
        self.node.findings.set("volume backup repository", finding);
        self.update(|state| {
            state.needs_prune = !is_pruned;
            state.next_prune_ms = now_ms() + if is_pruned { PRUNE_INTERVAL_MS } else { PRUNE_RETRY_MS };
        })
        .await;
    }
}
