//! The schedule of volume backups, which runs one job at a time.

use std::time::{Duration, Instant};

use engenho_admin::volumes::VolumeBackup;

use super::state::FairQueue;
use super::{PERIOD, Service};
use crate::job::{Job, Report};
use crate::{ClaimName, Schedule, now_ms};

const PRUNE_INTERVAL_MS: u64 = 24 * 3_600_000;
/// Delay after a prune that failed or found the repository in use.
const PRUNE_RETRY_MS: u64 = 3_600_000;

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
        self.update(|state| {
            state
                .volumes
                .retain(|name, _| volumes.iter().any(|held| held.volume == *name));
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
        let is_saved = self.back_up(schedule, record).await.unwrap_or(false);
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

    /// Returns whether a backup was saved, or `None` if the volume is excluded.
    async fn back_up(&self, schedule: &Schedule, record: &VolumeBackup) -> Option<bool> {
        let claim: ClaimName = record.claim.parse().ok()?;
        let source = match self.find(&claim).await {
            Ok(Some((held, bound))) if held.volume == record.volume && self.backs_up(&held) && !bound.opts_out => {
                let opts_out = self.claim_opts_out(&claim).await.unwrap_or(record.excluded);
                (!opts_out).then_some(bound.source)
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
            let record = &mut state
                .entry(&self.node.name, &record.volume, &record.claim, started_ms)
                .record;
            record.excluded = source.is_none();
            record.error.take_if(|_| source.is_none());
        });
        let source = source?;
        let job = Job::Backup {
            repository: schedule.repository.clone(),
            data_dir: self.backups.data_dir.clone(),
            claim,
            keep: schedule.keep,
            may_create: self.with_state(|state| state.repository != schedule.repository.location),
        };
        let report = job.run_in_child(self.backups.config.timeout).await;
        let report = report.unwrap_or_else(|error| Report {
            error: Some(format!("{error:#}")),
            ..Report::default()
        });
        for warning in &report.warnings {
            tracing::info!(claim = %record.claim, ?warning, "volume backup completed with a warning");
        }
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

    async fn prune(&self, schedule: &Schedule) {
        // A longer wait means that the clock was set back.
        let waiting = now_ms()..=now_ms() + PRUNE_INTERVAL_MS;
        if self.with_state(|state| !state.needs_prune || waiting.contains(&state.next_prune_ms)) {
            return;
        }
        let result = Job::Prune(schedule.repository.clone())
            .run_in_child(self.backups.config.timeout)
            .await;
        let is_pruned = result.as_ref().is_ok_and(|report| !report.needs_prune);
        let warning = result
            .err()
            .map(|error| format!("failed to prune the repository of volume backups: {error:#}"));
        self.node
            .warnings
            .set("volume backup repository", Vec::from_iter(warning));
        self.update(|state| {
            state.needs_prune = !is_pruned;
            state.next_prune_ms = now_ms() + if is_pruned { PRUNE_INTERVAL_MS } else { PRUNE_RETRY_MS };
        })
        .await;
    }
}
