//! Repair of the bad blocks that a backup, a clone or a scrub meets, from any node with a good copy.
//!
//! A block of the replica is repaired by the primary, in order with the writes. One of a snapshot never changes, so
//! the node asks the other holders itself, each request on a link of its own.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytes::Bytes;
use engenho_peer_link::{Link, PublicKey, connect};
use engenho_replica_store::{Error, Repairer, SnapshotReader};
use engenho_replication::{
    REGION_BYTES, Record, Regions, RepairPart, RepairRequest, RepairResponse, SnapshotState, SnapshotVerdict, Tuning,
};
use foundation::task::Thread;

use super::Volume;
use super::links::DialError;
use crate::hello;
use crate::host::Host;

/// The longest wait for the primary's repair of a region, and for a holder's answer.
pub(super) const REPAIR_WAIT_MAX: Duration = Duration::from_secs(15);
const REPAIR_POLL: Duration = Duration::from_millis(100);
/// The time for which a node or a primary that failed to help is not asked again, because each attempt is slow.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The state of this node's scrub of a volume's snapshots.
#[derive(Clone, Default, PartialEq)]
pub(super) enum Scrub {
    #[default]
    None,
    Running,
    Finished(SnapshotVerdict),
}

/// The other nodes, as the source of good copies of a snapshot's blocks.
pub(super) struct Peers {
    host: Arc<Host>,
    /// The time and the cause of each node's last failure.
    failures: BTreeMap<String, (Instant, String)>,
    primary_failed_at: Option<Instant>,
}

impl std::fmt::Debug for Peers {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Peers").finish_non_exhaustive()
    }
}

impl Peers {
    pub(crate) fn new(host: &Arc<Host>) -> Self {
        Self {
            host: host.clone(),
            failures: BTreeMap::new(),
            primary_failed_at: None,
        }
    }

    pub(super) fn ask(
        &mut self,
        volume: &str,
        record: &Record,
        node: &str,
        request: &RepairRequest,
    ) -> Result<RepairResponse, String> {
        self.failures.retain(|_, (at, _)| at.elapsed() < RETRY_INTERVAL);
        if let Some((_, cause)) = self.failures.get(node) {
            return Err(cause.clone());
        }
        self.call(volume, record, node, request).map_err(|error| {
            let cause = format!("failed to reach node {node}: {error}; start or upgrade that member");
            self.failures.insert(node.to_owned(), (Instant::now(), cause.clone()));
            cause
        })
    }

    fn call(
        &self,
        volume: &str,
        record: &Record,
        node: &str,
        request: &RepairRequest,
    ) -> Result<RepairResponse, DialError> {
        let peer = record.nodes.get(node).ok_or(DialError::Unpublished)?;
        let (Ok(address), Ok(key)) = (peer.address.parse(), peer.key.parse()) else {
            return Err(DialError::Unpublished);
        };
        let mut link = connect(&self.host.identity, address, key, &self.host.links)?;
        // A node whose disk hangs still sends heartbeats.
        let (_running, ended) = mpsc::sync_channel::<()>(0);
        let sender = link.sender.clone();
        let timeout = Thread::isolated("volume repair timeout").spawn(move || {
            let _ = ended.recv_timeout(REPAIR_WAIT_MAX);
            sender.close();
        });
        timeout.map_err(engenho_peer_link::Error::from)?;
        hello::request(&mut link, &format!("{volume}{}", hello::REPAIR_SUFFIX))?;
        link.sender.send(request.encode().into(), Bytes::new())?;
        Ok(RepairResponse::decode(&link.receiver.recv()?)?)
    }
}

impl Repairer for Peers {
    fn repair(&mut self, snapshot: &SnapshotReader, region: u64) -> Result<(), String> {
        // An import has no other copy.
        if snapshot.volume().is_empty() {
            return Ok(());
        }
        let volume = self.host.volume(snapshot.volume());
        let volume = volume.ok_or("this node has no record of the snapshot's volume yet")?;
        let record = volume.record();
        let holders = record.snapshots.get(snapshot.id()).map(|known| &known.holders);
        let is_holder = |node: &str| holders.is_some_and(|holders| holders.contains(node));
        let is_intact = || snapshot.is_intact(region).unwrap_or(false);
        let request = RepairRequest {
            snapshot: snapshot.id().to_owned(),
            cut: snapshot.cut(),
            part: RepairPart::Region(region),
        };
        let is_shared = || snapshot.shares_damage(region).unwrap_or(false);
        let is_in_sync = |node: &str| record.in_sync().any(|other| other == node);
        let own = self.host.config.node.clone();
        let mut outcome = Ok(());
        // A replica may have a snapshot before the record says so.
        let others = record.nodes.keys().filter(|node| **node != own);
        for node in others.filter(|node| is_holder(node) || is_in_sync(node)) {
            match self.ask(&volume.name, &record, node, &request) {
                Ok(RepairResponse::Found(copy)) => {
                    snapshot.mend(region, &copy).map_err(|error| error.to_string())?;
                }
                Ok(RepairResponse::Unavailable) if is_holder(node) => {
                    outcome = Err(format!("node {node} cannot read its copy; check that node's disk"));
                }
                Err(cause) if is_holder(node) || is_shared() => outcome = Err(cause),
                Ok(_) | Err(_) => {}
            }
            if is_intact() {
                return Ok(());
            }
        }
        // A replica that was built after the snapshot still has the blocks that have not changed since.
        let has_newer_replica = is_in_sync(&own) && record.in_sync().any(|node| !is_holder(node));
        let may_ask = self.primary_failed_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL);
        if has_newer_replica && may_ask && is_shared() {
            let is_repaired = volume.await_repair(&Regions::from_iter([region]), || !is_shared());
            self.primary_failed_at = (!is_repaired).then(Instant::now);
        }
        outcome
    }
}

impl Volume {
    /// Returns whether another replica could repair this one.
    pub(super) fn has_other_copy(&self) -> bool {
        self.record().in_sync().count() > 1 && !self.is_retired()
    }

    /// Has the primary repair regions of the local replica. Returns true once `is_repaired` does, and false if the
    /// repair is impossible or takes too long.
    pub(super) fn await_repair(self: &Arc<Self>, regions: &Regions, mut is_repaired: impl FnMut() -> bool) -> bool {
        let started = Instant::now();
        let mut reports = 0;
        loop {
            // A notice is lost with its link, or while the volume resumes.
            if started.elapsed().as_secs() >= reports {
                reports += 1;
                let _ = self.keep_running();
                self.report_damage(regions.clone());
            }
            if !self.has_other_copy() || started.elapsed() >= REPAIR_WAIT_MAX {
                return false;
            }
            std::thread::sleep(REPAIR_POLL);
            if is_repaired() {
                return true;
            }
        }
    }

    /// Returns whether the key is that of a node which the record trusts with the volume's data.
    pub(crate) fn admits_repair(&self, key: &PublicKey) -> bool {
        let record = self.record();
        let key = key.to_string();
        let holders = record.snapshots.values().flat_map(|snapshot| &snapshot.holders);
        let mut trusted = holders.map(String::as_str).chain(record.in_sync());
        !record.snapshots.is_empty() && trusted.any(|node| record.nodes.get(node).is_some_and(|peer| peer.key == key))
    }

    /// Answers another holder's request for a part of a snapshot. A suspended volume stays so.
    pub(crate) fn serve_repair(&self, mut link: Link) {
        if !self.admits_repair(&link.peer) {
            return hello::refuse(link);
        }
        hello::admit(&link);
        let Ok(Ok(request)) = link.receiver.recv().map(|message| RepairRequest::decode(&message)) else {
            return;
        };
        let snapshot = self.host.store.snapshot(&self.name, &request.snapshot).ok();
        let snapshot = snapshot.filter(|snapshot| snapshot.cut() == request.cut);
        let response = snapshot.and_then(|snapshot| match request.part {
            RepairPart::Region(region) => snapshot.offer(region).ok().map(RepairResponse::Found),
            RepairPart::Survey(base) => snapshot.survey(base).ok().map(RepairResponse::Surveyed),
        });
        let response = response.unwrap_or(RepairResponse::Unavailable);
        self.send(&link.sender, (response.encode(), Bytes::new()));
        // Closing the link first would drop the response.
        let _ = link.receiver.recv();
    }

    /// Starts the scrub of the snapshots that the record asks of this node, once the node has listed them.
    pub(super) fn review_snapshot_scrub(self: &Arc<Self>) {
        let record = self.record();
        let Some(number) = record.pending_snapshot_scrub(&self.host.config.node) else {
            return;
        };
        let report = self.replica_status.lock().report.clone();
        let Some(report) = report.filter(|report| report.revision == record.revision) else {
            return;
        };
        let mut scrub = self.scrub.lock();
        match &*scrub {
            Scrub::Running => return,
            Scrub::Finished(verdict) if verdict.scrub == number => return,
            // The disk may not be mounted.
            _ if report.snapshots.is_empty() => return,
            _ => {}
        }
        let ready = report.snapshots.into_iter().filter(|held| {
            let known = record.snapshots.get(&held.id);
            known.is_some_and(|known| known.state == SnapshotState::Ready && known.cut == held.cut)
        });
        let ids = Vec::from_iter(ready.map(|held| held.id));
        let started = self.spawn("volume snapshot scrub", move |volume| {
            volume.host.copying.fetch_add(1, Relaxed);
            let verdict = volume.scrub_snapshots(number, &ids);
            volume.host.copying.fetch_sub(1, Relaxed);
            // A volume that was retired meanwhile has left regions out.
            if !volume.is_retired() {
                volume.publish(&mut *volume.scrub.lock(), Scrub::Finished(verdict));
            }
        });
        if started.is_ok() {
            *scrub = Scrub::Running;
        }
    }

    fn scrub_snapshots(&self, scrub: u64, ids: &[String]) -> SnapshotVerdict {
        let mut verdict = SnapshotVerdict {
            scrub,
            ..SnapshotVerdict::default()
        };
        let mut peers = Peers::new(&self.host);
        let mut bad = Regions::default();
        // Snapshots share blocks, so a bad one is looked for in all of them. Another node may hold only some.
        for is_second_pass in [false, true] {
            let found = std::mem::take(&mut bad);
            if is_second_pass && found.is_empty() {
                break;
            }
            for id in ids {
                let scrubbed = self.host.store.snapshot(&self.name, id).and_then(|snapshot| {
                    let regions = if is_second_pass {
                        found.clone()
                    } else {
                        snapshot.own_regions()?
                    };
                    self.scrub_regions(&snapshot, &regions, &mut peers, &mut verdict.repaired)
                });
                match scrubbed {
                    Ok(left) if is_second_pass && !left.is_empty() => _ = verdict.damaged.insert(id.clone()),
                    Ok(left) => bad.merge(&left),
                    Err(Error::NotFound(_)) => {}
                    Err(_) => _ = verdict.damaged.insert(id.clone()),
                }
            }
        }
        verdict
    }

    /// Returns the regions that are left damaged.
    fn scrub_regions(
        &self,
        snapshot: &SnapshotReader,
        regions: &Regions,
        peers: &mut Peers,
        repaired: &mut u64,
    ) -> Result<Regions, Error> {
        let mut left = Regions::default();
        for region in regions.iter().take_while(|_| !self.is_retired()) {
            let started = Instant::now();
            match snapshot.scrub(region, peers) {
                Ok(was_repaired) => *repaired += u64::from(was_repaired),
                Err(Error::NoGoodCopy { .. } | Error::Unrepaired { .. }) => left.insert(region),
                Err(error) => return Err(error),
            }
            let sharers = self.host.copying.load(Relaxed).max(1);
            let cost_us = REGION_BYTES * 1_000_000 * sharers / Tuning::default().copy_bytes_per_second;
            std::thread::sleep(Duration::from_micros(cost_us).saturating_sub(started.elapsed()));
        }
        Ok(left)
    }
}
