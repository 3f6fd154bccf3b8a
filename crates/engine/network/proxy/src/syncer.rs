//! Syncer of an nftables table: applies the desired state, repairs drift, and deletes unused chains and sets.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use engenho_nft::{Batch, Error, Name, Netlink, Table};

use crate::desired::{DesiredState, ListedTable, ObjectKey};
use crate::stats::TableStats;

/// Delay before unclaimed chains and sets are deleted; see [`DesiredState::idle`].
const SWEEP_AFTER: Duration = Duration::from_secs(2);

/// Delay before a failed sync is retried.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The result of a sync.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SyncResult {
    /// Size of the transaction, or 0 if nothing changed.
    pub bytes: usize,
}

/// An nftables table with its desired state and netlink socket. All methods block.
pub(crate) struct TableSyncer {
    pub netlink: Netlink,
    table: Table,
    pub desired: DesiredState,
    pub stats: TableStats,
    /// The sets and maps that have gained a key since the owner last cleared this.
    pub grown: BTreeSet<Name>,
    /// True if the recorded kernel state is accurate. False at first, because an earlier run may have left the table.
    known: bool,
    /// Time at which chains and sets became unclaimed.
    idle_since: Option<Instant>,
    failing: bool,
}

impl TableSyncer {
    /// Opens a syncer for a table in the current network namespace. Changes nothing.
    pub(crate) fn open(name: &str) -> Result<Self, Error> {
        let mut netlink = Netlink::open()?;
        // Fails on a kernel without nftables.
        netlink.generation()?;
        Ok(Self {
            netlink,
            table: Table::inet(name),
            desired: DesiredState::default(),
            stats: TableStats::default(),
            grown: BTreeSet::new(),
            known: false,
            idle_since: None,
            failing: false,
        })
    }

    /// Makes the next sync read the table, and so repair external changes, such as a firewall's flush of the ruleset.
    pub(crate) fn suspect_drift(&mut self) {
        self.known = false;
    }

    /// Syncs the table with the desired state. With `check`, also deletes unclaimed chains and sets. Returns whether all
    /// rules are in force.
    pub(crate) fn reconcile(&mut self, check: bool) -> bool {
        let start = Instant::now();
        let outcome = if check { self.check() } else { self.sync() };
        let idle = matches!(&outcome, Ok(work) if work.bytes == 0);
        if check || !idle {
            (self.stats.chains, self.stats.elements) = self.desired.size();
        }
        if idle {
            self.failing = false;
            return true;
        }
        self.stats.note(outcome.is_ok(), start.elapsed());
        match &outcome {
            Ok(work) => {
                tracing::debug!(table = %self.table.name, work.bytes, took = ?start.elapsed(), "synced nftables rules")
            }
            Err(error) if self.failing => {
                tracing::debug!(table = %self.table.name, %error, "failed to sync nftables rules again; retrying")
            }
            Err(error) => tracing::warn!(table = %self.table.name, %error, "failed to sync nftables rules; retrying"),
        }
        self.failing = outcome.is_err();
        !self.failing
    }

    /// Returns the delay until the next [`reconcile`](Self::reconcile) with `check`, if one is needed.
    pub(crate) fn check_in(&self) -> Option<Duration> {
        match self.failing {
            true => Some(RETRY_AFTER),
            false => Some(SWEEP_AFTER.saturating_sub(self.idle_since?.elapsed())),
        }
    }

    /// Applies the pending changes in one transaction.
    fn sync(&mut self) -> Result<SyncResult, Error> {
        let first = match self.bring() {
            Err(error @ (Error::Refused { .. } | Error::BadResponse(_))) => error,
            done => return done,
        };
        // Another program changed the table. Read it again, and rebuild it if that does not help.
        tracing::warn!(table = %self.table.name, error = %first, "failed to update nftables rules; resyncing");
        self.known = false;
        match self.bring() {
            Err(Error::Refused { .. }) => self.rebuild(),
            done => done,
        }
    }

    fn bring(&mut self) -> Result<SyncResult, Error> {
        if (!self.known || self.desired.needs_adoption()) && !self.adopt()? {
            return self.rebuild();
        }
        self.commit(Batch::new(&self.table))
    }

    /// Adopts the table's current content. Returns false if it is incompatible and must be rebuilt.
    fn adopt(&mut self) -> Result<bool, Error> {
        let mut found = ListedTable {
            chains: self.netlink.chains(&self.table)?,
            sets: self.netlink.sets(&self.table)?,
            ..ListedTable::default()
        };
        for set in self.desired.sets_to_read(&found.sets) {
            let elements = self.netlink.elements(&self.table, set)?;
            found.elements.insert(set.clone(), elements);
        }
        self.known = self.desired.adopt(found);
        Ok(self.known)
    }

    /// Recreates the table atomically, so packets always see either the old or the new rules.
    pub(crate) fn rebuild(&mut self) -> Result<SyncResult, Error> {
        self.known = false;
        self.desired.forget();
        let mut batch = Batch::new(&self.table);
        // Add the table first, because deleting a missing table fails.
        batch.add_table();
        batch.delete_table();
        let work = self.commit(batch)?;
        self.known = true;
        Ok(work)
    }

    fn commit(&mut self, mut batch: Batch) -> Result<SyncResult, Error> {
        let changes = self.desired.changes();
        if !changes.is_empty() {
            batch.add_table();
            changes.write(&mut batch);
        }
        let bytes = if batch.is_empty() { 0 } else { batch.bytes() };
        if bytes > 0 {
            self.netlink.commit(batch)?;
        }
        self.grown.extend(changes.grown().cloned());
        self.desired.done();
        self.note_idle();
        Ok(SyncResult { bytes })
    }

    fn note_idle(&mut self) {
        if self.desired.idle().next().is_none() {
            self.idle_since = None;
        } else if self.idle_since.is_none() {
            self.idle_since = Some(Instant::now());
        }
    }

    fn check(&mut self) -> Result<SyncResult, Error> {
        let work = self.sync()?;
        if self.idle_since.is_some_and(|since| since.elapsed() >= SWEEP_AFTER) {
            self.sweep()?;
        }
        Ok(work)
    }

    fn sweep(&mut self) -> Result<(), Error> {
        let mut batch = Batch::new(&self.table);
        if self.desired.is_unclaimed() {
            batch.delete_table();
            self.netlink.commit(batch)?;
            self.desired.forget();
            self.idle_since = None;
            return Ok(());
        }
        let chains = || {
            self.desired.idle().filter_map(|object_key| match object_key {
                ObjectKey::Chain(name) => Some(name),
                _ => None,
            })
        };
        // Delete in dependency order: rules reference sets, and map elements reference chains.
        chains().for_each(|name| batch.flush_chain(name));
        for object_key in self.desired.idle() {
            if let ObjectKey::Set(name) = object_key {
                batch.delete_set(name);
            }
        }
        chains().for_each(|name| batch.delete_chain(name));
        match self.netlink.commit(batch) {
            Ok(()) => {
                self.desired.swept();
                self.idle_since = None;
                Ok(())
            }
            // The kernel still counts a reference. The object is harmless until the next sweep.
            Err(Error::Refused { object, source, .. }) => {
                tracing::debug!(table = %self.table.name, object, %source, "failed to delete unused nftables objects");
                self.idle_since = Some(Instant::now());
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
