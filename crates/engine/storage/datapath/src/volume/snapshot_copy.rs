//! Copies of the snapshots that an in-sync replica lacks, because it was built later or was away when they were taken.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use engenho_replica_store::{Error, VolumeDisk};
use engenho_replication::{
    REGION_BYTES, Record, RepairPart, RepairRequest, RepairResponse, Report, Snapshot, SnapshotState, Tuning,
};
use foundation::Backoff;

use super::Volume;
use super::repair::Peers;

/// The delay after a failed copy. A full disk may stay so for long, and each attempt reads much.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The number of retries for which an unused volume is not suspended.
const PROMPT_RETRIES: u32 = 8;

/// The state of this node's copying of a volume's snapshots.
#[derive(Default)]
pub(super) struct SnapshotCopy {
    is_running: bool,
    failures: u32,
    retry_at: Option<Instant>,
    /// The reason why the last attempt failed, while a snapshot is missing.
    pub problem: Option<String>,
    /// Set during an attempt when the disk is too full.
    has_met_full_disk: bool,
    /// The free space that the next attempt needs, because the last one failed with less.
    needed_bytes: u64,
}

impl SnapshotCopy {
    /// Returns true while a copy runs, or a failed one is soon tried again.
    pub(super) fn has_work(&self) -> bool {
        self.is_running || (1..=PROMPT_RETRIES).contains(&self.failures)
    }
}

/// Returns the snapshots to copy, newest first: each is then stored as its difference from the one before.
fn missing(record: &Record, report: &Report, node: &str) -> Vec<(String, Snapshot)> {
    // A node of 0.4.0 cannot send a snapshot.
    if !record.guarded || report.problem.is_some() || !record.in_sync().any(|other| other == node) {
        return Vec::new();
    }
    let is_missing = |(id, snapshot): &(&String, &Snapshot)| {
        snapshot.state == SnapshotState::Ready
            && snapshot.holders.iter().any(|holder| holder != node)
            && !report
                .snapshots
                .iter()
                .any(|held| held.id == **id && held.cut == snapshot.cut)
    };
    let all = record.snapshots.iter().filter(is_missing);
    let mut all = Vec::from_iter(all.map(|(id, snapshot)| (id.clone(), snapshot.clone())));
    all.sort_by_key(|(_, snapshot)| std::cmp::Reverse(snapshot.since));
    all
}

impl Volume {
    /// Starts to copy the missing snapshots, if there are any.
    pub(super) fn review_snapshot_copies(self: &Arc<Self>) {
        let record = self.record();
        let missing = match &self.replica_status.lock().report {
            Some(report) if report.revision == record.revision => missing(&record, report, &self.host.config.node),
            _ => return,
        };
        let mut state = self.snapshot_copy.lock();
        if missing.is_empty() {
            state.failures = 0;
            state.retry_at = None;
            state.needed_bytes = 0;
            self.publish(&mut state.problem, None);
        } else if !state.is_running && state.retry_at.is_none_or(|at| at <= Instant::now()) {
            let started = self.spawn("volume snapshot copy", move |volume| volume.copy_snapshots(&missing));
            state.is_running = started.is_ok();
        }
    }

    fn copy_snapshots(&self, missing: &[(String, Snapshot)]) {
        let space = self.host.store.space().ok();
        {
            let mut state = self.snapshot_copy.lock();
            if space.is_some_and(|space| space.free_bytes < state.needed_bytes) {
                state.is_running = false;
                state.retry_at = Some(Instant::now() + RETRY.delay(state.failures));
                state.failures = state.failures.saturating_add(1);
                return;
            }
        }
        self.host.copying.fetch_add(1, Relaxed);
        let mut peers = Peers::new(&self.host);
        let mut problem = None;
        for (id, snapshot) in missing {
            if let Err(cause) = self.copy_snapshot(id, snapshot, &mut peers) {
                problem.get_or_insert(format!("failed to make a further copy of snapshot {id}: {cause}"));
                if let Some(machine) = self.replica.lock().as_mut() {
                    machine.disk_mut().abandon_receiving();
                }
            }
            self.inbox.request_apply();
        }
        self.host.copying.fetch_sub(1, Relaxed);
        let mut state = self.snapshot_copy.lock();
        state.is_running = false;
        let space = space.filter(|_| std::mem::take(&mut state.has_met_full_disk));
        state.needed_bytes = space.map_or(0, |space| space.free_bytes + space.reserve_bytes / 2);
        // Also after a success, because the report shows it a moment later.
        state.retry_at = Some(Instant::now() + RETRY.delay(state.failures));
        state.failures = if problem.is_some() {
            state.failures.saturating_add(1)
        } else {
            0
        };
        self.publish(&mut state.problem, problem);
    }

    /// Runs one step on the disk, unless the snapshot is being deleted or the replica has fallen behind.
    ///
    /// The record is read under the replica's lock. A deletion is therefore either seen here, or applied afterwards.
    fn while_wanted<T>(
        &self,
        id: &str,
        cut: u64,
        step: impl FnOnce(&mut VolumeDisk) -> Result<T, Error>,
    ) -> Result<T, String> {
        let mut replica = self.replica.lock();
        let record = self.record();
        let is_wanted = record
            .snapshots
            .get(id)
            .is_some_and(|it| it.state == SnapshotState::Ready && it.cut == cut);
        let result = match replica.as_mut().filter(|machine| is_wanted && machine.is_current()) {
            Some(machine) => step(machine.disk_mut()).map_err(|error| {
                self.snapshot_copy.lock().has_met_full_disk |= matches!(error, Error::Full);
                error.to_string()
            }),
            None => Err("the snapshot is being deleted, or the replica is not in sync".to_owned()),
        };
        parking_lot::MutexGuard::unlock_fair(replica);
        result
    }

    fn copy_snapshot(&self, id: &str, snapshot: &Snapshot, peers: &mut Peers) -> Result<(), String> {
        let cut = snapshot.cut;
        let mut ask = |part: RepairPart| {
            let request = RepairRequest {
                snapshot: id.to_owned(),
                cut,
                part,
            };
            let record = self.record();
            let mut failure = "no other node has it".to_owned();
            for node in snapshot.holders.iter().filter(|node| **node != self.host.config.node) {
                match peers.ask(&self.name, &record, node, &request) {
                    Ok(RepairResponse::Unavailable) => failure = format!("node {node} cannot read its copy"),
                    Ok(response) => return Ok(response),
                    Err(cause) => failure = cause,
                }
            }
            Err(failure)
        };
        let unexpected = || "a node sent an unexpected answer".to_owned();
        let incoming = self.while_wanted(id, cut, |disk| disk.begin_receiving(id, cut, snapshot.size_bytes))?;
        let survey = match ask(RepairPart::Survey(incoming.base()))? {
            RepairResponse::Surveyed(survey) if !survey.is_relative || incoming.base().is_some() => survey,
            _ => return Err(unexpected()),
        };
        for region in incoming.regions(&survey).iter() {
            let started = Instant::now();
            let copy = match survey
                .regions
                .contains(region)
                .then(|| ask(RepairPart::Region(region)))
                .transpose()?
            {
                Some(RepairResponse::Found(copy)) => Some(copy),
                Some(_) => return Err(unexpected()),
                None => None,
            };
            self.while_wanted(id, cut, |disk| disk.receive(&incoming, region, copy.as_ref()))?;
            let sharers = self.host.copying.load(Relaxed).max(1);
            let cost_us = REGION_BYTES * 1_000_000 * sharers / Tuning::default().copy_bytes_per_second;
            std::thread::sleep(Duration::from_micros(cost_us).saturating_sub(started.elapsed()));
        }
        self.while_wanted(id, cut, |disk| disk.finish_receiving(incoming))
    }
}
