//! Linearizability checker for the operations on one key.
//!
//! Wing and Gong's search (1993) with Lowe's cache of visited configurations (2017), as in Porcupine, over a register
//! with revisions. Four reductions make it nearly linear without losing completeness:
//!
//! - A read that matches the current state can always be linearized first, because it rules out no other order.
//! - Writes with known revisions take effect in revision order, which the store guarantees. At most one of them can be
//!   next.
//! - A write with an unknown outcome may take effect at any time or never. If its value was never read, only its
//!   precondition and resulting state matter. Of several equivalent writes only the first is tried, and a write that
//!   leaves the state unchanged is skipped.
//! - Such a write leaves the key present at an unknown revision.

use std::collections::HashSet;

/// Precondition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Precondition {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
    /// The key exists at this revision.
    At(u64),
}

/// The actual or possible effect of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    /// Read the value with this revision.
    Found(u64),
    /// Observed that the key does not exist.
    Absent,
    /// Observed that the key exists.
    Exists,
    /// Observed that the key exists at a revision other than this one.
    NotAt(u64),
    /// Wrote or deleted the key.
    Write {
        /// Precondition of the write.
        precondition: Precondition,
        /// True if the key exists afterwards.
        leaves: bool,
        /// Revision of the write, if any client observed it.
        revision: Option<u64>,
    },
}

/// One call, as input to the search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    /// Index of the operation.
    pub op: usize,
    /// Logical time of the invocation.
    pub invoked: u64,
    /// Logical time of the response, or `u64::MAX` if there was none.
    pub returned: u64,
    /// True if the call may never have taken effect.
    pub optional: bool,
    /// Effect of the call.
    pub effect: Effect,
}

/// State of the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) enum State {
    /// The key does not exist.
    Absent,
    /// The key has the value with this revision.
    At(u64),
    /// The key has a value whose revision no client observed.
    Unnamed,
}

/// Result of the search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    /// A linearization exists.
    Linearizable {
        /// Number of configurations visited.
        tried: usize,
    },
    /// No linearization exists.
    NotLinearizable {
        /// The longest partial linearizations: the resulting state and last operations (oldest first) of each.
        stuck: Vec<(State, Vec<usize>)>,
    },
    /// The search exceeded its budget.
    GaveUp {
        /// Number of configurations visited.
        tried: usize,
    },
}

/// Maximum number of partial linearizations reported.
const STUCK_MAX: usize = 3;
/// Maximum number of operations reported for each partial linearization.
const TAIL_MAX: usize = 5;

struct Search<'a> {
    /// Calls that took effect, sorted by invocation.
    certain: Vec<&'a Step>,
    /// Calls that may have taken effect, sorted by invocation.
    optional: Vec<&'a Step>,
    /// Positions in `certain` of writes with known revisions, by revision.
    named: Vec<usize>,
    /// Tree of all orders tried, as (operation, index of the parent node).
    path: Vec<(usize, usize)>,
}

#[derive(Clone)]
struct Config {
    done: Box<[u64]>,
    state: State,
    /// All certain calls before this index are linearized.
    base: usize,
    /// Number of linearized writes with known revisions.
    named: usize,
    left: usize,
    path: usize,
}

impl Config {
    fn has(&self, bit: usize) -> bool {
        self.done[bit / 64] & (1 << (bit % 64)) != 0
    }

    fn set(&mut self, bit: usize) {
        self.done[bit / 64] |= 1 << (bit % 64);
    }
}

/// Searches for an order of `steps` in which each takes effect between its invocation and its response. Visits at most
/// `budget` configurations.
pub(super) fn search(steps: &[Step], budget: usize) -> Verdict {
    let (mut optional, mut certain): (Vec<&Step>, Vec<&Step>) = steps.iter().partition(|step| step.optional);
    certain.sort_by_key(|step: &&Step| step.invoked);
    optional.sort_by_key(|step: &&Step| step.invoked);
    let revision = |step: &Step| match step.effect {
        Effect::Write { revision, .. } => revision,
        _ => None,
    };
    let mut named: Vec<(u64, usize)> = certain
        .iter()
        .enumerate()
        .filter_map(|(n, step)| Some((revision(step)?, n)))
        .collect();
    named.sort_unstable();
    let search = Search {
        named: named.into_iter().map(|(_, n)| n).collect(),
        certain,
        optional,
        path: vec![(usize::MAX, 0)],
    };
    search.run(budget)
}

impl Search<'_> {
    fn run(mut self, budget: usize) -> Verdict {
        let words = (self.certain.len() + self.optional.len()).div_ceil(64).max(1);
        let mut stack = vec![Config {
            done: vec![0; words].into_boxed_slice(),
            state: State::Absent,
            base: 0,
            named: 0,
            left: self.certain.len(),
            path: 0,
        }];
        let mut seen: HashSet<(Box<[u64]>, State)> = HashSet::new();
        let mut stuck: Vec<(usize, State, usize)> = Vec::new();
        let mut tried = 0;
        while let Some(mut config) = stack.pop() {
            let until = self.read(&mut config);
            if config.left == 0 {
                return Verdict::Linearizable { tried };
            }
            if !seen.insert((config.done.clone(), config.state)) {
                continue;
            }
            tried += 1;
            if tried > budget {
                return Verdict::GaveUp { tried };
            }
            let more = stack.len();
            self.expand(&config, until, &mut stack);
            if stack.len() == more {
                let best = stuck.first().map_or(usize::MAX, |(left, ..)| *left);
                if config.left < best {
                    stuck.clear();
                }
                if config.left <= best && stuck.len() < STUCK_MAX {
                    stuck.push((config.left, config.state, config.path));
                }
            }
        }
        let stuck = stuck
            .iter()
            .map(|(_, state, path)| (*state, self.tail(*path)))
            .collect();
        Verdict::NotLinearizable { stuck }
    }

    fn tail(&self, mut at: usize) -> Vec<usize> {
        let mut ops = Vec::new();
        while ops.len() < TAIL_MAX && self.path[at].0 != usize::MAX {
            ops.push(self.path[at].0);
            at = self.path[at].1;
        }
        ops.reverse();
        ops
    }

    /// Linearizes every pending read that matches the current state. Returns the earliest response time of the
    /// remaining calls.
    fn read(&mut self, config: &mut Config) -> u64 {
        loop {
            while config.base < self.certain.len() && config.has(config.base) {
                config.base += 1;
            }
            let mut until = u64::MAX;
            let mut changed = false;
            for n in config.base..self.certain.len() {
                let step = self.certain[n];
                if step.invoked > until {
                    break;
                }
                if config.has(n) {
                    continue;
                }
                if fits(step.effect, config.state) {
                    self.take(config, n, step.op);
                    config.left -= 1;
                    changed = true;
                } else {
                    until = until.min(step.returned);
                }
            }
            if !changed {
                return until;
            }
        }
    }

    fn take(&mut self, config: &mut Config, bit: usize, op: usize) {
        config.set(bit);
        self.path.push((op, config.path));
        config.path = self.path.len() - 1;
    }

    /// Pushes every configuration reachable by one write, the most likely last.
    fn expand(&mut self, config: &Config, until: u64, stack: &mut Vec<Config>) {
        let mut alike: Vec<(Precondition, bool)> = Vec::new();
        for n in 0..self.optional.len() {
            let step = self.optional[n];
            if step.invoked > until {
                break;
            }
            let bit = self.certain.len() + n;
            let Effect::Write {
                precondition, leaves, ..
            } = step.effect
            else {
                continue;
            };
            if config.has(bit) || alike.contains(&(precondition, leaves)) || !self.allows(config, precondition) {
                continue;
            }
            alike.push((precondition, leaves));
            let state = if leaves { State::Unnamed } else { State::Absent };
            if state != config.state {
                let mut next = config.clone();
                self.take(&mut next, bit, step.op);
                next.state = state;
                stack.push(next);
            }
        }
        for n in (config.base..self.certain.len()).rev() {
            let step = self.certain[n];
            if step.invoked > until || config.has(n) {
                continue;
            }
            let Effect::Write {
                precondition,
                leaves,
                revision,
            } = step.effect
            else {
                continue;
            };
            let is_next = revision.is_none() || self.named.get(config.named) == Some(&n);
            if !is_next || !self.allows(config, precondition) {
                continue;
            }
            let mut next = config.clone();
            self.take(&mut next, n, step.op);
            next.left -= 1;
            next.named += usize::from(revision.is_some());
            next.state = match (leaves, revision) {
                (false, _) => State::Absent,
                (true, Some(revision)) => State::At(revision),
                (true, None) => State::Unnamed,
            };
            stack.push(next);
        }
    }

    fn allows(&self, config: &Config, precondition: Precondition) -> bool {
        match (precondition, config.state) {
            (Precondition::Absent, state) => state == State::Absent,
            (Precondition::Present, state) => state != State::Absent,
            (Precondition::At(_), State::Absent) => false,
            (Precondition::At(wanted), State::At(revision)) => wanted == revision,
            // An unknown revision lies between the revisions of the neighbouring known writes.
            (Precondition::At(wanted), State::Unnamed) => {
                let name = |n: usize| match self.certain[n].effect {
                    Effect::Write { revision, .. } => revision.unwrap_or(0),
                    _ => 0,
                };
                let before = config.named.checked_sub(1).map_or(0, |n| name(self.named[n]));
                let after = self.named.get(config.named).map_or(u64::MAX, |n| name(*n));
                before < wanted && wanted < after
            }
        }
    }
}

/// Returns true if `effect` is a read that matches `state`.
fn fits(effect: Effect, state: State) -> bool {
    match effect {
        Effect::Found(revision) => state == State::At(revision),
        Effect::Absent => state == State::Absent,
        Effect::Exists => state != State::Absent,
        Effect::NotAt(revision) => state != State::Absent && state != State::At(revision),
        Effect::Write { .. } => false,
    }
}
