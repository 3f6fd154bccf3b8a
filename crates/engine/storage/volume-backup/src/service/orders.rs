//! The member's part in the schedule of its settings: it carries out the leader's orders, and keeps its records current.

use std::time::Duration;

use anyhow::{Context, Result};
use engenho_volume_api::backups::{LastBackup, latest_by_claim};
use foundation::finding::Finding;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::duty::{Peer, sharing};
use super::{PERIOD, Service};
use crate::catalog::Source;
use crate::job::{Job, Report};
use crate::notice::Check;
use crate::orders::{Chore, Destination, Duties, Order, Receipt};
use crate::verify::ReadBack;
use crate::{ClaimName, Schedule, Verification, api, now_ms, protocol};

/// Number of checks that together read all data.
const PARTS: u32 = 7;
const PRUNE_INTERVAL_MS: u64 = 24 * 3_600_000;
/// Delay after a prune that failed or found the repository in use.
const PRUNE_RETRY_MS: u64 = 3_600_000;
const KUBELET_POLL: Duration = Duration::from_millis(200);

impl Service {
    /// Carries out the order in the Node's annotation. One that is withdrawn is stopped.
    pub(super) async fn run_orders(&self, mut duties: watch::Receiver<Duties>) {
        let Some(schedule) = &self.backups.config.schedule else {
            return;
        };
        // Hooks and pauses need the kubelet.
        let started = Instant::now();
        while !self.node.host.has_kubelet() && started.elapsed() < PERIOD {
            sleep(KUBELET_POLL).await;
        }
        let mut checked_ms = 0;
        loop {
            let Duties { order, destination, .. } = duties.borrow_and_update().clone();
            let adopted = Box::pin(self.adopt(schedule, destination)).await;
            let answered = self.with_state(|state| state.receipt.as_ref().map(|receipt| receipt.id));
            if let Some(order) = order.filter(|order| Some(order.id) != answered) {
                let run = async {
                    adopted?;
                    Box::pin(self.obey(schedule, &order)).await
                };
                let result = tokio::select! {
                    result = run => result,
                    _ = duties.wait_for(|duties| duties.order.as_ref() != Some(&order)) => continue,
                };
                let receipt = Receipt {
                    id: order.id,
                    ..result.unwrap_or_else(|error| failure(&error))
                };
                self.update(|state| state.receipt = Some(receipt)).await;
            } else if timeout(period(schedule), duties.changed()).await.is_err() && self.node.host.has_old_leader() {
                Box::pin(self.stand_in(schedule, &mut checked_ms)).await;
            }
        }
    }

    /// Expects the repository that the leader has opened at the destination.
    async fn adopt(&self, schedule: &Schedule, destination: Option<Destination>) -> Result<()> {
        let location = schedule.repository.address();
        let known = self.with_state(|state| state.identity_of(&schedule.repository).id);
        if let Some(Destination { id, .. }) = destination.filter(|it| it.location == schedule.repository.location)
            && id != known
        {
            let expected = self.expected(&location).await?;
            self.remember(expected.after_use(&location, &id, now_ms())).await;
        }
        Ok(())
    }

    async fn obey(&self, schedule: &Schedule, order: &Order) -> Result<Receipt> {
        let Chore::Backup { claim, volume, round } = &order.chore else {
            return Ok(self.do_chore(schedule, &order.chore).await);
        };
        let covered_ms = self.with_state(|state| state.own_turn_ms(volume, schedule, now_ms()));
        let receipt = match covered_ms.filter(|_| *round == 0) {
            Some(_) => Receipt {
                covered_ms,
                ..Receipt::default()
            },
            None => self.do_chore(schedule, &order.chore).await,
        };
        self.with_state(|state| {
            state
                .entry(&self.node.name, volume, &claim.to_string(), now_ms())
                .is_ordered = true
        });
        Ok(receipt)
    }

    pub(super) async fn do_chore(&self, schedule: &Schedule, chore: &Chore) -> Receipt {
        match chore {
            Chore::Backup { claim, volume, .. } => return Box::pin(self.take_turn(schedule, claim, volume)).await,
            Chore::Prune => Box::pin(self.prune(schedule)).await,
            Chore::Check(done) => {
                if let Err(error) = Box::pin(self.check(schedule, *done)).await {
                    let error = failure(&error).error;
                    self.update(|state| state.check.get_or_insert_default().error = error)
                        .await;
                }
            }
        }
        Receipt::default()
    }

    /// Keeps a record of each volume that this node backs up, and drops those of the volumes that have left.
    pub(super) async fn follow_volumes(&self, mut duties: watch::Receiver<Duties>) {
        let schedule = self.backups.config.schedule.as_ref();
        let interval = schedule.and_then(|schedule| schedule.interval);
        self.update(|_| ()).await;
        loop {
            let known = duties.borrow_and_update().excluded.clone();
            let changed = async { drop(duties.wait_for(|duties| duties.excluded != known).await) };
            let _ = timeout(schedule.map_or(PERIOD, period), changed).await;
            let excluded = duties.borrow().excluded.clone();
            if interval.is_none() && self.with_state(|state| state.volumes.is_empty()) {
                self.changed.notify_one();
                continue;
            }
            let Ok(mut volumes) = self.held().await else { continue };
            volumes.retain(|held| !held.is_kept());
            let has_old_leader = self.node.host.has_old_leader();
            self.update(|state| {
                state
                    .volumes
                    .retain(|name, _| volumes.iter().any(|held| held.volume == *name));
                for held in &volumes {
                    if !(interval.is_some() && self.backs_up(held) || state.volumes.contains_key(&held.volume)) {
                        continue;
                    }
                    let entry = state.entry(&self.node.name, &held.volume, &held.claim.to_string(), now_ms());
                    if !has_old_leader {
                        entry.set_excluded(excluded.contains(&held.volume));
                    }
                    let interval = interval.filter(|_| !entry.record.excluded);
                    entry.record.interval_seconds = interval.unwrap_or_default().as_secs();
                }
            })
            .await;
        }
    }

    async fn take_turn(&self, schedule: &Schedule, claim: &ClaimName, volume: &str) -> Receipt {
        let started_ms = now_ms();
        let receipt = match Box::pin(self.back_up(schedule, claim, volume)).await {
            Ok(receipt) => receipt,
            Err(error) => {
                self.record(volume, &claim.to_string(), Err(format!("{error:#}"))).await;
                failure(&error)
            }
        };
        // A failure after the transfer is not retried early: the extra backups would age out the older ones.
        let is_saved = receipt.backup.is_some();
        self.update(|state| {
            let entry = state.entry(&self.node.name, volume, &claim.to_string(), started_ms);
            entry.turn_ms = Some(if is_saved { started_ms } else { now_ms() });
            (entry.needs_retry, entry.is_ordered) = (!is_saved, false);
            if is_saved {
                state.repository.clone_from(&schedule.repository.location);
            }
        })
        .await;
        receipt
    }

    async fn back_up(&self, schedule: &Schedule, claim: &ClaimName, volume: &str) -> Result<Receipt> {
        let found = self.find(claim).await?.filter(|(held, _)| held.volume == volume);
        let source = found
            .context("the volume is not on this node, or is not bound")?
            .1
            .source;
        let job = Job::Backup {
            repository: schedule.repository.clone(),
            data_dir: self.backups.data_dir.clone(),
            claim: claim.clone(),
            // With rounds, the leader applies retention, because only it knows what the recovery points need.
            keep: (!schedule.has_rounds).then_some(schedule.keep),
            may_create: !schedule.has_rounds && !self.peers().await?.iter().any(Peer::has_unnamed_repository),
        };
        let started = Instant::now();
        let report = self.run_job(schedule, &job).await.unwrap_or_else(|error| Report {
            error: Some(format!("{error:#}")),
            ..Report::default()
        });
        Box::pin(self.pass_on(&source, &report)).await;
        self.with_state(|state| state.needs_prune |= report.needs_prune);
        if let Some(reason) = &report.error {
            self.record_failure(&source, reason.clone()).await;
        }
        Ok(Receipt {
            backup: report.outcome.backup.map(|backup| LastBackup {
                id: backup.id,
                time_ms: backup.time_ms,
                bytes: backup.bytes,
                duration_ms: started.elapsed().as_millis() as u64,
            }),
            error: report.error.as_deref().map(api::shorten),
            ..Receipt::default()
        })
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

    /// Checks the part after `done`, and rehearses some of the last backups.
    async fn check(&self, schedule: &Schedule, done: u32) -> Result<()> {
        let peers = self.peers().await?;
        let sharing = sharing(&self.node.name, &peers);
        let records = sharing.iter().flat_map(|peer| peer.records.iter().cloned());
        let records = latest_by_claim(records.filter(|it| it.last.is_some()).collect());
        let newest = Vec::from_iter(records.into_iter().filter_map(|it| Some((it.claim, it.last?.id))));
        let verified_ms = |claim: &str| {
            let all = peers.iter().flat_map(|peer| &peer.notice.verified);
            all.filter(|it| it.claim == claim).map(|it| it.time_ms).max()
        };
        let candidates = newest
            .iter()
            .map(|(claim, id)| (verified_ms(claim).unwrap_or(0), id.clone()));
        // Damage that another command has found can be anywhere.
        let (id, is_suspect) = self.with_state(|state| (state.identity_of(&schedule.repository).id, state.is_suspect));
        let scope = ReadBack::after(done, if is_suspect { 1 } else { PARTS }, candidates.collect());
        let job = Job::Check(schedule.repository.clone(), id, scope);
        let report = self.run_job(schedule, &job).await?;
        let Some(found) = report.outcome.findings else {
            return Ok(());
        };
        let proof = |(claim, backup): (String, String)| {
            let time_ms = now_ms();
            (self.node.cluster.clone(), Verification { claim, backup, time_ms })
        };
        let verified = newest.into_iter().filter(|(_, id)| found.verified.contains(id));
        let findings = protocol::Findings {
            location: schedule.repository.address(),
            is_intact: Some(found.damage.is_none()),
            verified: verified.map(proof).collect(),
            damaged: found.damaged,
            ..protocol::Findings::default()
        };
        self.update(|state| {
            state.add_findings(&self.node.cluster, true, findings);
            // A complete repair leaves only damage that the next check finds without reading data.
            state.is_suspect = is_suspect && found.part == 0;
            state.damage = found.damage;
            state.check = Some(Check {
                time_ms: now_ms(),
                part: if is_suspect { done } else { found.part },
                error: None,
            });
        })
        .await;
        Ok(())
    }
}

/// Returns the period of the search for new and deleted volumes.
fn period(schedule: &Schedule) -> Duration {
    schedule
        .interval
        .unwrap_or(PERIOD)
        .clamp(Duration::from_secs(1), PERIOD)
}

fn failure(error: &anyhow::Error) -> Receipt {
    Receipt {
        error: Some(api::shorten(&format!("{error:#}"))),
        ..Receipt::default()
    }
}
