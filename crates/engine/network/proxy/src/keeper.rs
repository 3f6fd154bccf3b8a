//! Brings a table of the kernel to what its ledger says, and keeps it there.

use std::time::{Duration, Instant};

use engenho_nft::{Batch, Error, Netlink, Table};

use crate::figures::TableFigures;
use crate::ledger::{Found, Ledger, Place};

/// Chains and sets that nobody claims stay this long, see [`Ledger::idle`].
const SWEEP_AFTER: Duration = Duration::from_secs(2);

/// How often the table is compared with what it should be, if anything in the packet filter has changed.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// How long after a failure it is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// What bringing a table up to date took.
#[derive(Debug, Clone, Copy, Default)]
pub struct Work {
    /// Length of the transaction, none if there was nothing to do.
    pub bytes: usize,
}

/// A table, what it should hold, and the way to it. Its calls block for the kernel's work.
pub struct Keeper {
    pub netlink: Netlink,
    table: Table,
    pub ledger: Ledger,
    pub figures: TableFigures,
    /// What the ledger says it holds is so. Not at first: a former run may have left the table.
    known: bool,
    /// The packet filter's generation after the last look or change of ours.
    generation: u32,
    /// When chains and sets became idle.
    idle_since: Option<Instant>,
    failing: bool,
}

impl Keeper {
    /// Opens a way to a table in the present network namespace. Changes nothing.
    pub fn open(name: &str) -> Result<Self, Error> {
        let mut netlink = Netlink::open()?;
        Ok(Self {
            generation: netlink.generation()?,
            netlink,
            table: Table::inet(name),
            ledger: Ledger::default(),
            figures: TableFigures::default(),
            known: false,
            idle_since: None,
            failing: false,
        })
    }

    /// Makes the table hold what is claimed. With `check` also what others have changed is repaired, such as by a restarted
    /// firewall that has flushed all rules, and what nobody claims any more is removed. Says whether all is in force.
    pub fn keep(&mut self, check: bool) -> bool {
        let start = Instant::now();
        let outcome = if check { self.check() } else { self.sync() };
        let idle = matches!(&outcome, Ok(work) if work.bytes == 0);
        if check || !idle {
            (self.figures.chains, self.figures.elements) = self.ledger.size();
        }
        if idle {
            self.failing = false;
            return true;
        }
        self.figures.note(outcome.is_ok(), start.elapsed());
        match &outcome {
            Ok(work) => {
                tracing::debug!(table = %self.table.name, work.bytes, took = ?start.elapsed(), "rules are changed")
            }
            Err(error) if self.failing => {
                tracing::debug!(table = %self.table.name, %error, "rules can't be changed yet")
            }
            Err(error) => tracing::warn!(table = %self.table.name, %error, "rules can't be changed, trying again"),
        }
        self.failing = outcome.is_err();
        !self.failing
    }

    /// When to [keep](Self::keep) it with a check.
    pub fn check_in(&self) -> Duration {
        match self.idle_since {
            _ if self.failing => RETRY_AFTER,
            Some(_) => SWEEP_AFTER,
            None => CHECK_EVERY,
        }
    }

    /// Makes the table hold what is claimed, in one transaction.
    fn sync(&mut self) -> Result<Work, Error> {
        let first = match self.bring() {
            Err(error @ (Error::Refused { .. } | Error::Answer(_))) => error,
            done => return done,
        };
        // Somebody else has changed the table. Look at what there is, and if that doesn't help make it anew.
        tracing::warn!(table = %self.table.name, error = %first, "rules are compared with the kernel's");
        self.known = false;
        match self.bring() {
            Err(Error::Refused { .. }) => self.rebuild(),
            done => done,
        }
    }

    fn bring(&mut self) -> Result<Work, Error> {
        if (!self.known || self.ledger.has_to_look()) && !self.adopt()? {
            return self.rebuild();
        }
        self.commit(Batch::new(&self.table))
    }

    /// Takes over what a former run or somebody else has left. False if it can't be gone on from.
    fn adopt(&mut self) -> Result<bool, Error> {
        let mut found = Found {
            chains: self.netlink.chains(&self.table)?,
            sets: self.netlink.sets(&self.table)?,
            ..Found::default()
        };
        for set in self.ledger.sets_to_read(&found.sets) {
            let elements = self.netlink.elements(&self.table, set)?;
            found.elements.insert(set.clone(), elements);
        }
        self.known = self.ledger.adopt(found);
        Ok(self.known)
    }

    /// Makes the table anew. Packets meet the old rules or the new ones, never none.
    pub fn rebuild(&mut self) -> Result<Work, Error> {
        self.known = false;
        self.ledger.forget();
        let mut batch = Batch::new(&self.table);
        // One that isn't there can't be removed.
        batch.add_table();
        batch.delete_table();
        let work = self.commit(batch)?;
        self.known = true;
        Ok(work)
    }

    fn commit(&mut self, mut batch: Batch) -> Result<Work, Error> {
        let changes = self.ledger.changes();
        if !changes.is_empty() {
            batch.add_table();
            changes.write(&mut batch);
        }
        let bytes = if batch.is_empty() { 0 } else { batch.bytes() };
        if bytes > 0 {
            self.send(batch)?;
        }
        self.ledger.done();
        self.note_idle();
        Ok(Work { bytes })
    }

    /// Commits, and notices if somebody else did so meanwhile: the next check looks closer then.
    fn send(&mut self, batch: Batch) -> Result<(), Error> {
        self.netlink.commit(batch)?;
        let ours = self.generation.wrapping_add(1);
        if self.netlink.generation()? == ours {
            self.generation = ours;
        }
        Ok(())
    }

    fn note_idle(&mut self) {
        if self.ledger.idle().next().is_none() {
            self.idle_since = None;
        } else if self.idle_since.is_none() {
            self.idle_since = Some(Instant::now());
        }
    }

    fn check(&mut self) -> Result<Work, Error> {
        let generation = self.netlink.generation()?;
        if generation != self.generation {
            self.known = false;
            self.generation = generation;
        }
        let work = self.sync()?;
        if self.idle_since.is_some_and(|since| since.elapsed() >= SWEEP_AFTER) {
            self.sweep()?;
        }
        Ok(work)
    }

    fn sweep(&mut self) -> Result<(), Error> {
        let mut batch = Batch::new(&self.table);
        if self.ledger.is_unclaimed() {
            batch.delete_table();
            self.send(batch)?;
            self.ledger.forget();
            self.idle_since = None;
            return Ok(());
        }
        let chains = || {
            self.ledger.idle().filter_map(|place| match place {
                Place::Chain(name) => Some(name),
                _ => None,
            })
        };
        // Rules use sets, and elements of maps lead to chains.
        chains().for_each(|name| batch.flush_chain(name));
        for place in self.ledger.idle() {
            if let Place::Set(name) = place {
                batch.delete_set(name);
            }
        }
        chains().for_each(|name| batch.delete_chain(name));
        match self.send(batch) {
            Ok(()) => {
                self.ledger.swept();
                self.idle_since = None;
                Ok(())
            }
            // Something still leads there for the kernel. It does no harm until the next time.
            Err(Error::Refused { object, source, .. }) => {
                tracing::debug!(table = %self.table.name, object, %source, "unused rules stay for now");
                self.idle_since = Some(Instant::now());
                Ok(())
            }
            Err(error) => Err(error),
        }
    }
}
