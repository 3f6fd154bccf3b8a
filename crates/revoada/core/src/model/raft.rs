//! Abstract Raft, reduced to the parts that role changes depend on: one log, the configuration, match indexes and the
//! leader.
//!
//! An entry is appended only if it commits immediately, with a majority of every active voter set. An election picks
//! the reachable voter with the longest log, which therefore has every committed entry.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::MemberId;
use crate::view::{RaftView, is_majority};

/// Time from the loss of a leader to the next election.
const ELECTION_MS: u64 = 1_000;

/// The log, the configuration and the leader.
#[derive(Debug, Clone, Default)]
pub struct Raft {
    /// Last index of the log.
    pub index: u64,
    /// Current term.
    pub term: u64,
    /// The effective configuration.
    pub config: RaftView,
    /// The leader, while it is in contact with a quorum.
    pub leader: Option<MemberId>,
    /// Match index of each member of the configuration.
    pub matched: BTreeMap<MemberId, u64>,
    leaderless_since_ms: u64,
}

impl Raft {
    /// Creates a single-voter cluster.
    pub fn bootstrap(founder: MemberId) -> Self {
        let config = RaftView {
            voters: BTreeSet::from([founder]),
            ..RaftView::default()
        };
        Self {
            term: 1,
            config,
            leader: Some(founder),
            matched: BTreeMap::from([(founder, 0)]),
            ..Self::default()
        }
    }

    /// Returns true if `live` is a quorum of the effective configuration.
    pub fn has_quorum(&self, live: &BTreeSet<MemberId>) -> bool {
        let outgoing = self.config.outgoing.as_ref();
        is_majority(&self.config.voters, live) && outgoing.is_none_or(|voters| is_majority(voters, live))
    }

    /// Returns a member's replication lag in entries, or `None` if it has never responded.
    pub fn lag(&self, id: &MemberId) -> Option<u64> {
        self.matched
            .get(id)
            .filter(|matched| **matched > 0)
            .map(|matched| self.index - matched)
    }

    /// Appends `entries` entries if they can commit. Live members that were up to date receive them too.
    pub fn append(&mut self, live: &BTreeSet<MemberId>, entries: u64) -> bool {
        if self.leader.is_none() || !self.has_quorum(live) {
            return false;
        }
        let before = self.index;
        self.index += entries;
        for (id, matched) in &mut self.matched {
            if live.contains(id) && *matched == before {
                *matched = self.index;
            }
        }
        // An entry commits only on a majority, so lagging voters are caught up first.
        for id in live {
            if self.config.votes(id) {
                self.matched.insert(*id, self.index);
            }
        }
        true
    }

    /// Adds a learner to the configuration.
    pub fn add_learner(&mut self, live: &BTreeSet<MemberId>, id: MemberId) -> bool {
        if self.config.contains(&id) || !self.append(live, 1) {
            return false;
        }
        self.config.learners.insert(id);
        self.matched.entry(id).or_insert(0);
        true
    }

    /// Removes a learner from the configuration.
    pub fn remove_learner(&mut self, live: &BTreeSet<MemberId>, id: MemberId) -> bool {
        if !self.config.learners.contains(&id) || !self.append(live, 1) {
            return false;
        }
        self.config.learners.remove(&id);
        self.matched.remove(&id);
        true
    }

    /// Performs one half of a voter change: enters joint consensus, or leaves it.
    pub fn change_voters(
        &mut self,
        live: &BTreeSet<MemberId>,
        voters: &BTreeSet<MemberId>,
        keep_as_learner: &BTreeSet<MemberId>,
    ) -> bool {
        let mut after = self.config.clone();
        if self.config.is_joint() && self.config.voters == *voters {
            let removed = after.outgoing.take().unwrap_or_default();
            for id in removed.difference(voters) {
                match keep_as_learner.contains(id) {
                    true => after.learners.insert(*id),
                    false => self.matched.remove(id).is_some(),
                };
            }
        } else if !self.config.is_joint() {
            if self.config.voters == *voters || voters.iter().any(|id| !self.config.contains(id)) {
                return false;
            }
            after.outgoing = Some(std::mem::replace(&mut after.voters, voters.clone()));
            after.learners.retain(|id| !voters.contains(id));
        } else {
            return false;
        }
        // A configuration takes effect when it is appended, so it must commit under its own quorum. Otherwise it stays
        // in the leader's log and the cluster has no quorum until it can commit. This models the damage of an unsafe
        // change.
        let able = self.leader.is_some() && self.has_quorum(live);
        if !able {
            return false;
        }
        self.config = after;
        self.append(live, 1);
        if self.leader.is_some_and(|leader| !self.config.votes(&leader)) {
            self.leader = None;
        }
        true
    }

    /// Transfers leadership to a voter that has the whole log.
    pub fn transfer(&mut self, live: &BTreeSet<MemberId>, to: MemberId) -> bool {
        let able = self.config.voters.contains(&to) && live.contains(&to) && self.lag(&to) == Some(0);
        if able && self.has_quorum(live) {
            self.leader = Some(to);
            self.term += 1;
        }
        able
    }

    /// Makes a leader without a quorum step down, and elects another after a delay. `reach` returns the members
    /// reachable from a member, including itself, and nothing for a member that is down.
    pub fn elect(&mut self, now_ms: u64, reach: impl Fn(&MemberId) -> BTreeSet<MemberId>) {
        if let Some(leader) = self.leader {
            if self.has_quorum(&reach(&leader)) && self.config.votes(&leader) {
                self.leaderless_since_ms = now_ms;
                return;
            }
            self.leader = None;
            self.leaderless_since_ms = now_ms;
        }
        if now_ms < self.leaderless_since_ms + ELECTION_MS {
            return;
        }
        let candidates = self.config.voters.iter().chain(self.config.outgoing.iter().flatten());
        let best = candidates
            .filter(|id| self.has_quorum(&reach(id)))
            .max_by_key(|id| (self.matched.get(id).copied().unwrap_or(0), **id));
        if let Some(id) = best.copied() {
            self.leader = Some(id);
            self.term += 1;
        }
    }
}
