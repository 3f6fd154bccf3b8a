//! Abstract Raft with joint consensus: each member's log, elections and commits.
//!
//! A log is its position relative to the others, and the last configuration in it. At most one entry is uncommitted.
//! Terms are left out: a new leader that lacks that entry removes it from all logs at once.

/// Maximum number of members.
pub(crate) const MEMBERS_MAX: usize = 6;

/// A set of members, with one bit for each.
pub(crate) type Set = u8;

/// Returns the members in a set.
pub(crate) fn members(set: Set) -> impl Iterator<Item = usize> {
    (0..MEMBERS_MAX).filter(move |member| has(set, *member))
}

pub(crate) fn has(set: Set, member: usize) -> bool {
    set & (1 << member) != 0
}

/// A Raft configuration. `outgoing` is empty except during joint consensus.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Config {
    pub voters: Set,
    pub outgoing: Set,
    pub learners: Set,
}

impl Config {
    pub(crate) fn voting(self) -> Set {
        self.voters | self.outgoing
    }

    pub(crate) fn all(self) -> Set {
        self.voting() | self.learners
    }

    /// Returns whether `set` is a quorum. It does not use the product's `is_majority`, which is under test.
    pub(crate) fn has_quorum(self, set: Set) -> bool {
        let is_majority = |voters: Set| (voters & set).count_ones() * 2 > voters.count_ones();
        is_majority(self.voters) && (self.outgoing == 0 || is_majority(self.outgoing))
    }

    /// Returns the next configuration towards `voters`, as openraft does, or `None` if one of them is no member.
    pub(crate) fn towards(self, voters: Set, keeps_learners: bool) -> Option<Self> {
        let is_last_step = voters == self.voters || voters == self.outgoing;
        let mut next = Self {
            voters,
            outgoing: if is_last_step { 0 } else { self.voters },
            learners: 0,
        };
        next.learners = if keeps_learners { self.all() } else { self.learners } & !next.voting();
        (voters != 0 && voters & !self.all() == 0).then_some(next)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Log {
    /// A longer log has a higher rank. An empty one has 0.
    rank: u8,
    config: Config,
}

/// The logs of all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Raft {
    logs: [Log; MEMBERS_MAX],
    /// The log up to the last acknowledged entry.
    committed: Log,
    pub leader: Option<usize>,
}

impl Raft {
    /// Returns a cluster whose only voter is member 0.
    pub(crate) fn founded() -> Self {
        let config = Config {
            voters: 1,
            ..Config::default()
        };
        let committed = Log { rank: 1, config };
        let mut logs = [Log::default(); MEMBERS_MAX];
        logs[0] = committed;
        Self {
            logs,
            committed,
            leader: Some(0),
        }
    }

    /// Returns the leader's configuration, or else the committed one.
    pub(crate) fn config(&self) -> Config {
        self.leader.map_or(self.committed, |leader| self.logs[leader]).config
    }

    fn with_rank(&self, is_wanted: impl Fn(u8) -> bool) -> Set {
        let found = (0..MEMBERS_MAX).filter(|member| is_wanted(self.logs[*member].rank));
        found.fold(0, |set, member| set | 1 << member)
    }

    /// Returns the members that have every acknowledged entry.
    pub(crate) fn current(&self) -> Set {
        self.with_rank(|rank| rank >= self.committed.rank)
    }

    /// Returns the members that have never received an entry.
    pub(crate) fn blank(&self) -> Set {
        self.with_rank(|rank| rank == 0)
    }

    /// Appends an entry to the leader's log. Its configuration is in effect there at once.
    pub(crate) fn append(&mut self, leader: usize, config: Config) {
        self.logs[leader] = Log {
            rank: self.committed.rank + 1,
            config,
        };
    }

    /// Copies the leader's log to `followers`. Returns whether that commits an entry.
    pub(crate) fn replicate(&mut self, leader: usize, followers: Set) -> bool {
        let log = self.logs[leader];
        members(followers).for_each(|member| self.logs[member] = log);
        let commits = log.rank > self.committed.rank && log.config.has_quorum(self.with_rank(|rank| rank == log.rank));
        if commits {
            self.committed = log;
            self.leader = self.leader.filter(|_| has(log.config.voting(), leader));
        }
        self.renumber();
        commits
    }

    /// Closes the gaps between the ranks, so that equal situations are equal states.
    fn renumber(&mut self) {
        let used = self.logs.iter().fold(1_u32, |used, log| used | 1 << log.rank) | 1 << self.committed.rank;
        for log in self.logs.iter_mut().chain([&mut self.committed]) {
            log.rank = (used & ((1 << log.rank) - 1)).count_ones() as u8;
        }
    }

    /// Returns the log with which `candidate` wins the votes of `up`, if it does. It first fetches entries from witnesses.
    fn winning_log(&self, candidate: usize, up: Set, witnesses: Set) -> Option<Log> {
        let own = self.logs[candidate];
        let fetched = members(up & witnesses).map(|witness| self.logs[witness]);
        let fetched = fetched.filter(|log| log.rank > own.rank && own.rank > 0 && has(log.config.all(), candidate));
        let log = fetched.max_by_key(|log| log.rank).unwrap_or(own);
        // A member without a replica never votes.
        let votes = up & self.with_rank(|rank| (1..=log.rank).contains(&rank));
        // As in openraft, a voter campaigns until its removal is committed.
        let leaving = if log.rank > self.committed.rank {
            self.committed.config.voting()
        } else {
            0
        };
        let may_lead = has(up & !witnesses & (log.config.voting() | leaving), candidate);
        (may_lead && log.config.has_quorum(votes)).then_some(log)
    }

    /// Elects `candidate`, if it can win.
    pub(crate) fn elect(&mut self, candidate: usize, up: Set, witnesses: Set) -> Option<Election> {
        let log = self.winning_log(candidate, up, witnesses)?;
        self.logs[candidate] = log;
        self.leader = Some(candidate);
        if log.rank > self.committed.rank {
            return Some(Election::KeepsEntry);
        }
        if log.rank < self.committed.rank {
            return Some(Election::LosesAcknowledged);
        }
        for other in self.logs.iter_mut().filter(|other| other.rank > log.rank) {
            *other = log;
        }
        Some(Election::DropsEntry)
    }
}

/// What an election does to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Election {
    /// The leader has the uncommitted entry.
    KeepsEntry,
    /// The leader has exactly the committed entries.
    DropsEntry,
    /// The leader lacks an acknowledged entry.
    LosesAcknowledged,
}
