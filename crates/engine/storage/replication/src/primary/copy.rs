//! Comparing and copying regions: reconciliation at the start of a session, resyncs and scrubs.
//!
//! Each job asks for a region's digests, fetches the right copy, and replaces the others. The digests have the same
//! place among the writes on every connection. Writes to the region wait only while it is fetched.

mod salvage;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::device::{DeviceFailure, DeviceState};
use super::{Primary, Purpose, Stage};
use crate::metadata::Stamp;
use crate::wire::{Command, Reply};
use crate::{Regions, Verdict};
use salvage::Salvage;

/// Jobs in flight while I/O waits for them.
const RECONCILE_JOBS_MAX: usize = 4;
/// Jobs in flight beside I/O.
const BACKGROUND_JOBS_MAX: usize = 2;
/// The unused time that the rate limit carries over.
const BURST_US: u64 = 50_000;
/// The time for one region's copy from which the link counts as slow. I/O queues behind each copy.
const SLOW_COPY_MS: u64 = 3_000;
/// The longest time for which I/O has a slow link to itself between two copies.
const YIELD_MS_MAX: u64 = 10_000;

/// The work on one region.
#[derive(Clone, Default, Hash)]
pub(super) struct Job {
    region: u64,
    /// The resync targets that need the region.
    targets: Vec<String>,
    /// Whether the region came from `Copies::suspect`.
    suspect: bool,
    /// The members that were asked for a digest, and later those whose copy is wrong.
    members: Vec<usize>,
    /// The time at which the right copy was requested.
    fetch_ms: u64,
    /// Set while the region is assembled from several copies.
    salvage: Option<Salvage>,
}

/// One member's view of a region.
struct Digest {
    member: usize,
    hash: [u8; 32],
    doubtful: bool,
}

impl Digest {
    fn from_reply((member, reply): &(usize, Reply)) -> Option<Self> {
        let Reply::Digest { hash, doubtful } = *reply else {
            return None;
        };
        Some(Self {
            member: *member,
            hash,
            doubtful,
        })
    }
}

/// The progress of one resync. It outlives a session unless a replica may have lost writes.
#[derive(Clone, Default, Hash)]
struct Resync {
    since: u64,
    /// Whether the bitmaps do not suffice, and the allocated regions are still to be added.
    needs_survey: bool,
    left: Regions,
    /// Regions that no source could read. The target keeps its own content and cannot join.
    unreadable: Regions,
    /// The same regions, also while they are tried again.
    blocking: Regions,
    retry_at_ms: u64,
}

#[derive(Clone, Default, Hash)]
pub(super) struct Copies {
    /// Regions in which the complete replicas may differ after a crash.
    unequal: Regions,
    /// Regions to scrub.
    suspect: Regions,
    resyncs: BTreeMap<String, Resync>,
    /// The source's changes at the start of the session, and the stamp that they reach back to.
    missed: (Regions, Stamp),
    jobs: usize,
    /// Whether the last copy was slow. Only one job then runs beside I/O.
    is_slow: bool,
    locked: Vec<u64>,
    surveying: bool,
    /// The time until which the rate limit is used up.
    paced_until_us: u64,
    running_scrub: Option<u64>,
    finished_scrub: u64,
    repaired: BTreeMap<String, u64>,
    unrepaired: Regions,
}

impl Copies {
    pub(crate) fn verdict(&self) -> Verdict {
        Verdict {
            scrub: self.finished_scrub,
            repaired: self.repaired.clone(),
            unrepaired: self.unrepaired.len(),
        }
    }

    pub(crate) fn blocking_region(&self) -> Option<u64> {
        self.resyncs.values().find_map(|resync| resync.blocking.iter().next())
    }

    pub(crate) fn locks(&self, regions: &Range<u64>) -> bool {
        self.locked.iter().any(|region| regions.contains(region))
    }

    pub(crate) fn suspect(&mut self, regions: impl Iterator<Item = u64>) {
        self.suspect.extend(regions);
    }

    pub(crate) fn copy_again(&mut self, regions: Range<u64>) {
        self.resyncs
            .values_mut()
            .for_each(|resync| resync.left.extend(regions.clone()));
    }

    pub(crate) fn put_back(&mut self, job: &Job) {
        self.jobs -= 1;
        if job.suspect {
            self.suspect.insert(job.region);
        }
        self.resyncs_of(job).for_each(|resync| resync.left.insert(job.region));
    }

    pub(crate) fn interrupt(&mut self) {
        self.locked.clear();
        self.surveying = false;
    }

    fn unlock(&mut self, region: u64) {
        if let Some(lock) = self.locked.iter().position(|locked| *locked == region) {
            self.locked.swap_remove(lock);
        }
    }

    fn resyncs_of(&mut self, job: &Job) -> impl Iterator<Item = &mut Resync> {
        self.resyncs
            .iter_mut()
            .filter(|(node, _)| job.targets.contains(node))
            .map(|(_, resync)| resync)
    }

    fn next_region(&self) -> Option<u64> {
        let needed = self.resyncs.values().find_map(|resync| resync.left.iter().next());
        needed.or_else(|| self.suspect.iter().next())
    }

    fn take_job(&mut self, region: u64) -> Job {
        let mut job = Job {
            region,
            suspect: self.suspect.contains(region),
            ..Job::default()
        };
        self.suspect.remove(region);
        for (node, resync) in self
            .resyncs
            .iter_mut()
            .filter(|(_, resync)| resync.left.contains(region))
        {
            resync.left.remove(region);
            job.targets.push(node.clone());
        }
        job
    }
}

impl Primary {
    /// Returns how much the running resyncs have yet to compare.
    pub fn resync_bytes_left(&self) -> u64 {
        let regions = self
            .copies
            .resyncs
            .values()
            .map(|resync| resync.left.len() + resync.unreadable.len());
        regions.sum::<u64>() * self.tuning.region_bytes
    }

    /// Returns true if nothing is lost by dropping this state machine: it has no device, and no work on any replica.
    pub fn is_idle(&self) -> bool {
        let has_device = matches!(self.device, DeviceState::Attaching | DeviceState::Ready { .. });
        !has_device && (self.is_settled() || !self.record.is_primary(&self.node))
    }

    /// Returns true if the next poll may be late, because it can only ping or repeat a failed snapshot.
    pub fn is_quiet(&self) -> bool {
        self.candidates.is_empty() && self.is_settled()
    }

    fn is_settled(&self) -> bool {
        let copies = &self.copies;
        let is_copying = !copies.resyncs.is_empty() || !copies.suspect.is_empty() || copies.running_scrub.is_some();
        let is_recorded = self.record.scrub <= self.record.scrubbed.as_ref().map_or(0, |verdict| verdict.scrub);
        self.stage == Stage::Serving
            && self.record.served == self.record.epoch
            && self.report().is_some_and(|report| report.faults.is_empty())
            && self.calls.is_empty()
            && self.checkpoints.is_clean()
            && is_recorded
            && !is_copying
    }

    /// Changes the rate of resyncs and scrubs, so that a node's volumes can share one limit.
    pub fn set_copy_rate(&mut self, bytes_per_second: u64) {
        self.tuning.copy_bytes_per_second = bytes_per_second;
    }

    /// Sets up a session's work from `marked`, the union of the complete members' bitmaps.
    pub(super) fn plan_copies(&mut self, marked: Regions, unequal: bool) {
        let opened = || {
            self.members
                .iter()
                .filter_map(|member| Some((member, member.opened.as_ref()?)))
        };
        let Some((_, source)) = opened().find(|(member, _)| member.complete) else {
            return;
        };
        let mut missed = source.missed.clone();
        missed.merge(&marked);
        let mut earlier = std::mem::take(&mut self.copies.resyncs);
        for (member, target) in opened().filter(|(member, _)| !member.complete) {
            let since = self
                .record
                .replicas
                .get(&member.node)
                .map_or(0, |placement| placement.since);
            let valid = (self.equal && self.history.is_kept_by(member)) || mutated!("keep-resync-progress");
            let resync = earlier
                .remove(&member.node)
                .filter(|resync| valid && resync.since == since)
                .unwrap_or_else(|| {
                    let mut left = missed.clone();
                    if !mutated!("source-bitmap-only") {
                        left.merge(&target.marked);
                        left.merge(&target.missed);
                    }
                    // Either side may have been rolled back to before the other's bitmaps begin.
                    let known = target.stamp >= source.missed_since.max((self.record.floor.max(1), 0));
                    let forked = target.missed_since > source.missed_since && !mutated!("ignore-fork");
                    let covered = (known && !forked) || mutated!("never-survey");
                    Resync {
                        since,
                        needs_survey: !covered || mutated!("always-survey"),
                        left,
                        ..Resync::default()
                    }
                });
            self.copies.resyncs.insert(member.node.clone(), resync);
        }
        self.copies.missed = (missed, source.missed_since);
        self.copies.unequal = if unequal { marked } else { Regions::default() };
    }

    pub(super) fn reconcile(&mut self) {
        while self.copies.jobs < RECONCILE_JOBS_MAX {
            let Some(region) = self.copies.unequal.iter().next() else {
                break;
            };
            self.copies.unequal.remove(region);
            self.start(Job {
                region,
                ..Job::default()
            });
        }
        if self.copies.jobs == 0 {
            self.activate();
        }
    }

    /// Advances resyncs and scrubs.
    pub(super) fn copy(&mut self) {
        if self.copies.surveying {
            return;
        }
        if self.wants_scrub() || self.copies.resyncs.values().any(|resync| resync.needs_survey) {
            self.copies.surveying = true;
            return self.call_all(Command::Survey, Purpose::Survey);
        }
        for resync in self
            .copies
            .resyncs
            .values_mut()
            .filter(|resync| resync.retry_at_ms <= self.now_ms)
        {
            resync.left.merge(&std::mem::take(&mut resync.unreadable));
        }
        let jobs_max = if self.copies.is_slow { 1 } else { BACKGROUND_JOBS_MAX };
        while self.copies.jobs < jobs_max
            && let Some(region) = self.copies.next_region()
            && self.is_due(self.copies.paced_until_us / 1000)
        {
            let cost_us = self.tuning.region_bytes * 1_000_000 / self.tuning.copy_bytes_per_second.max(1);
            let start_us = self
                .copies
                .paced_until_us
                .max((self.now_ms * 1000).saturating_sub(BURST_US));
            self.copies.paced_until_us = start_us + cost_us;
            let job = self.copies.take_job(region);
            self.start(job);
        }
        for target in self.select(|member| !member.complete && !member.joining) {
            self.join(target);
        }
        if self.copies.jobs == 0
            && self.copies.suspect.is_empty()
            && let Some(scrub) = self.copies.running_scrub.take()
        {
            self.copies.finished_scrub = scrub;
        }
    }

    fn wants_scrub(&self) -> bool {
        let recorded = self.record.scrubbed.as_ref().map_or(0, |verdict| verdict.scrub);
        self.copies.running_scrub.is_none() && self.record.scrub > recorded.max(self.copies.finished_scrub)
    }

    pub(super) fn surveyed(&mut self, replies: &[(usize, Reply)]) {
        let mut allocated = Regions::default();
        for (_, reply) in replies {
            if let Reply::Regions(regions) = reply {
                allocated.merge(regions);
            }
        }
        self.copies.surveying = false;
        for resync in self.copies.resyncs.values_mut().filter(|resync| resync.needs_survey) {
            resync.needs_survey = false;
            resync.left.merge(&allocated);
        }
        if self.wants_scrub() {
            self.copies.running_scrub = Some(self.record.scrub);
            self.copies.repaired.clear();
            self.copies.suspect.merge(&allocated);
            self.copies.suspect.merge(&self.copies.unrepaired);
        }
    }

    fn start(&mut self, mut job: Job) {
        if job.region >= self.record.size_bytes.div_ceil(self.tuning.region_bytes) {
            return;
        }
        self.copies.jobs += 1;
        job.members = self.select(|member| member.complete || job.targets.contains(&member.node));
        self.call(
            job.members.clone(),
            Command::Digest { region: job.region },
            Purpose::Digest(job),
        );
    }

    /// Chooses the right copy of a region. A member without a digest failed to read or verify its own.
    pub(super) fn compare(&mut self, mut job: Job, replies: &[(usize, Reply)]) {
        let digests: Vec<_> = replies.iter().filter_map(Digest::from_reply).collect();
        let mut sources: Vec<_> = digests
            .iter()
            .filter(|digest| self.members[digest.member].complete)
            .collect();
        let reconciling = self.stage == Stage::Reconciling;
        // After a crash every copy has the flushed writes, but only an intact one has all that a live device has seen.
        if reconciling && self.has_live_device() && !mutated!("any-source") {
            sources.retain(|source| self.members[source.member].is_intact());
            if sources.is_empty() {
                self.copies.put_back(&job);
                return self.fail_device(DeviceFailure::WritesLost);
            }
        }
        if sources.iter().any(|source| !source.doubtful) {
            sources.retain(|source| !source.doubtful);
        }
        if reconciling && ![mutated!("oldest-source"), mutated!("any-source")].contains(&true) {
            // A copy that is slightly behind may have been rolled back.
            sources.sort_by_key(|source| {
                let opened = self.members[source.member].opened.as_ref();
                Reverse(opened.map(|opened| (opened.stamp, opened.applied, opened.marked.contains(job.region))))
            });
        }
        let Some(first) = sources.first() else {
            // While they are reconciled, the copies need not have the same content.
            if reconciling || self.select(|member| member.complete).len() < 2 || mutated!("no-salvage") {
                return self.give_up(&job);
            }
            return self.start_salvage(job);
        };
        self.copies
            .resyncs_of(&job)
            .for_each(|resync| resync.blocking.remove(job.region));
        let votes = |digest: &Digest| sources.iter().filter(|other| other.hash == digest.hash).count();
        let right = sources
            .iter()
            .find(|source| reconciling || votes(source) * 2 > sources.len());
        if right.is_some() {
            self.copies.unrepaired.remove(job.region);
        } else {
            // Nothing tells which copy is right. Both stay, and targets get the one that the device reads.
            self.copies.unrepaired.insert(job.region);
            job.members.retain(|member| !self.members[*member].complete);
        }
        let source = right.unwrap_or(first);
        job.members.retain(|member| {
            !digests
                .iter()
                .any(|digest| digest.member == *member && digest.hash == source.hash)
        });
        if job.members.is_empty() || (mutated!("scrub-no-repair") && job.suspect && job.targets.is_empty()) {
            self.copies.jobs -= 1;
            return;
        }
        self.copies.locked.push(job.region);
        job.fetch_ms = self.now_ms;
        self.call(
            vec![source.member],
            Command::Fetch { region: job.region },
            Purpose::Fetch(job),
        );
    }

    fn give_up(&mut self, job: &Job) {
        self.copies.jobs -= 1;
        self.copies.unrepaired.insert(job.region);
        for resync in self.copies.resyncs_of(job) {
            resync.unreadable.insert(job.region);
            resync.blocking.insert(job.region);
            resync.retry_at_ms = self.now_ms + self.tuning.retry_ms;
        }
    }

    pub(super) fn fetched(&mut self, mut job: Job, data: Option<Bytes>, replies: &[(usize, Reply)]) {
        if let Some(salvage) = job.salvage.take() {
            return self.continue_salvage(job, salvage, replies);
        }
        let region = job.region;
        self.copies.unlock(region);
        let Some(data) = data else {
            if self.stage == Stage::Reconciling {
                self.copies.unequal.insert(region);
            }
            return self.copies.put_back(&job);
        };
        self.replace(job, data);
    }

    fn replace(&mut self, job: Job, data: Bytes) {
        let region = job.region;
        self.checkpoints.note_written(region..region + 1);
        self.call(
            job.members.clone(),
            Command::Replace { region, data },
            Purpose::Replace(job),
        );
    }

    pub(super) fn replaced(&mut self, job: &Job) {
        self.copies.jobs -= 1;
        self.yield_slow_link(self.now_ms - job.fetch_ms);
        for member in job.members.iter().map(|member| &self.members[*member]) {
            if member.complete && self.stage == Stage::Serving {
                *self.copies.repaired.entry(member.node.clone()).or_default() += 1;
            }
        }
    }

    /// Pauses after a slow copy that held up I/O, which would otherwise get one round trip for each region.
    fn yield_slow_link(&mut self, copy_ms: u64) {
        let is_io = |call: &super::Call| matches!(call.purpose, Purpose::Device { .. } | Purpose::Trailing { .. });
        self.copies.is_slow = copy_ms >= SLOW_COPY_MS;
        if self.copies.is_slow && self.calls.values().any(is_io) {
            let until_us = (self.now_ms + copy_ms.min(YIELD_MS_MAX)) * 1000;
            self.copies.paced_until_us = self.copies.paced_until_us.max(until_us);
        }
    }

    fn join(&mut self, target: usize) {
        let node = &self.members[target].node;
        let Some(resync) = self.copies.resyncs.get(node) else {
            return;
        };
        let copies_to_it = |call: &super::Call| match &call.purpose {
            Purpose::Digest(job) | Purpose::Fetch(job) | Purpose::Replace(job) => job.targets.contains(node),
            _ => false,
        };
        if resync.left.is_empty() && resync.unreadable.is_empty() && !self.calls.values().any(copies_to_it) {
            let (missed, missed_since) = self.copies.missed.clone();
            let command = Command::Join {
                since: resync.since,
                missed,
                missed_since,
                round: self.history.stamp.1,
            };
            self.members[target].joining = true;
            self.call(vec![target], command, Purpose::Join);
        }
    }

    pub(super) fn joined(&mut self, target: usize) {
        self.members[target].complete = true;
        self.copies.resyncs.remove(&self.members[target].node);
        self.checkpoints.request();
    }
}
