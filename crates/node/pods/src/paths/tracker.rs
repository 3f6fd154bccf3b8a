//! The state of one path, from the answers to its probes. Pure.
//!
//! Time is a count of the prober's ticks. A stalled process does not tick, so a stall is never a loss.

use std::collections::VecDeque;

use revoada_core::health::PathFault;

/// Number of ticks in a second.
pub(crate) const TICKS_PER_S: u32 = 4;

/// Number of unanswered rounds after which a path is down.
const DOWN_ROUNDS: u32 = 5;
/// The same for a peer that answers only fallback probes.
const FILTERED_DOWN_ROUNDS: u32 = 13;
/// Number of unanswered rounds after which the fallback probes and the host's address are tried.
const FALLBACK_ROUNDS: u32 = 2;
/// Time for which a path must be down to a live peer before that is reported. Gossip finds a dead peer sooner.
const REPORT_TICKS: u32 = 10;
/// Number of consecutive rounds that raise or clear `Mtu`, or that clear the report of `Down`.
const STEADY_ROUNDS: u32 = 8;
/// Maximum number of rounds that wait for their answers.
const PENDING_MAX: usize = 12;

/// Interval between full-size probes on a path that has settled. The probes between them are small, to save traffic.
const FULL_SIZE_TICKS: u32 = TICKS_PER_S;

/// Number of full-size probes in a round after a loss, and the time for which that lasts.
pub(crate) const BURST: u8 = 5;
const BURST_TICKS: u32 = 3 * TICKS_PER_S;
/// Loss is scored as in a CUSUM test. An answer subtracts 1, so the score rises at a loss of more than 10 %.
const LOSS_SCORE: u32 = 9;
const LOSSY_SCORE: u32 = 72;
/// The score of a path that has just become lossy. It needs 10 s without a loss to return to 0.
const SCORE_MAX: u32 = 200;

/// Number of unanswered rounds that make a short outage. It scores one strike, and a path that goes down scores two.
const SHORT_OUTAGE_ROUNDS: u32 = 3;
/// Number of unanswered rounds after which a flapping path counts as down instead.
const STEADY_OUTAGE_ROUNDS: u32 = 10 * TICKS_PER_S;
const FLAPPING_STRIKES: usize = 6;
const STRIKE_TICKS: u32 = 120 * TICKS_PER_S;
/// Time after its last outage for which a path counts as flapping.
const FLAPPING_TICKS: u32 = 60 * TICKS_PER_S;
/// Time for which a path stays degraded after it was down: once, and repeatedly.
const HOLD_TICKS: u32 = 5 * TICKS_PER_S;
const REPEATED_HOLD_TICKS: u32 = 20 * TICKS_PER_S;

/// Time that a new or changed peer gets to set up its end of the path.
const GRACE_TICKS: u32 = 20 * TICKS_PER_S;
/// Number of consecutive answered rounds that end that time early.
const SETTLED_ROUNDS: u32 = 5 * TICKS_PER_S;

/// One probe of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Probe {
    /// An echo request of the path's full size, unless its round is short. Its index is below [`BURST`].
    Full(u8),
    /// A small echo request.
    Small,
    /// A fallback for a peer that ignores echo requests: a packet whose hop limit expires there, or a TCP SYN.
    Fallback,
    /// A small echo request to the host's own address.
    Host,
}

/// The probes to send now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Round {
    pub full: u8,
    /// True if the [`Probe::Full`] is sent at the small size.
    pub is_short: bool,
    pub has_small: bool,
    pub has_fallback: bool,
    pub has_host: bool,
}

/// The need of a path for a round, from the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It may just have failed.
    Silent,
    /// It is faulty, or there is a sign that it is.
    Suspect,
    Routine,
}

struct Pending {
    tick: u32,
    full: u8,
    /// A bit for each full-size probe that was answered.
    answered: u8,
    is_small_answered: bool,
}

/// Judges a path, with hysteresis.
#[derive(Default)]
pub(crate) struct Tracker {
    now: u32,
    is_alive: bool,
    pending: VecDeque<Pending>,
    /// Answers since the last tick.
    heard_echo: bool,
    heard_fallback: bool,
    /// Rounds since the last answer of any kind, since the last echo reply, and since the host's last reply.
    silent: u32,
    echo_silent: u32,
    host_silent: u32,
    has_answered: bool,
    has_host_answered: bool,
    /// True if the peer answers only fallback probes.
    is_filtered: bool,
    /// True if this host's own firewall refused the last probe.
    is_forbidden: bool,
    is_down: bool,
    /// Time for which the path has been down to a live peer. It lasts until the path is steady again.
    down_ticks: u32,
    /// Consecutive rounds with a full-size answer, without one, and with only a small one.
    good: u32,
    bad: u32,
    only_small: u32,
    has_mtu_fault: bool,
    score: u32,
    is_lossy: bool,
    strikes: VecDeque<u32>,
    fallback_at: u32,
    full_size_at: u32,
    burst_until: u32,
    flapping_until: u32,
    held_until: u32,
    grace_until: u32,
}

impl Tracker {
    /// Creates the tracker of a path that has not been probed.
    pub(crate) fn new(now: u32) -> Self {
        Self {
            now,
            grace_until: now + GRACE_TICKS,
            ..Self::default()
        }
    }

    /// Forgets past faults, and reports no new ones for a while. A path that is down is still avoided.
    pub(crate) fn excuse(&mut self) {
        self.strikes.clear();
        (self.good, self.score, self.down_ticks, self.flapping_until) = (0, 0, 0, 0);
        (self.is_lossy, self.has_mtu_fault) = (false, false);
        self.grace_until = self.now + GRACE_TICKS;
    }

    /// Records the answer to a probe of the round at `tick`.
    pub(crate) fn answer(&mut self, tick: u32, probe: Probe) {
        match (probe, self.pending.iter_mut().find(|round| round.tick == tick)) {
            (Probe::Host, _) => (self.host_silent, self.has_host_answered) = (0, true),
            (Probe::Full(index), Some(round)) if index < round.full => {
                (round.answered, self.heard_echo) = (round.answered | 1 << index, true);
            }
            (Probe::Small, Some(round)) => (round.is_small_answered, self.heard_echo) = (true, true),
            (Probe::Fallback, Some(_)) => self.heard_fallback = true,
            _ => {}
        }
    }

    /// Forgets the unanswered probes, because this host may have lost them or their answers.
    pub(crate) fn discard(&mut self) {
        self.pending.clear();
        self.silent = self.silent.saturating_sub(1);
    }

    /// Records whether this host's own firewall refuses the probes.
    pub(crate) fn set_forbidden(&mut self, is_forbidden: bool) {
        self.is_forbidden = is_forbidden;
    }

    /// Advances to the tick `now`, after all answers that have arrived were recorded.
    pub(crate) fn tick(&mut self, now: u32, is_alive: bool) {
        (self.now, self.is_alive) = (now, is_alive);
        let heard_fallback = std::mem::take(&mut self.heard_fallback);
        if std::mem::take(&mut self.heard_echo) {
            if self.silent >= SHORT_OUTAGE_ROUNDS && !self.is_down && !self.is_filtered {
                self.strike(1);
            }
            (self.echo_silent, self.is_filtered) = (0, false);
            self.revive();
        } else if heard_fallback {
            if self.echo_silent >= DOWN_ROUNDS {
                (self.is_filtered, self.is_lossy, self.has_mtu_fault) = (true, false, false);
                (self.score, self.down_ticks) = (0, 0);
            }
            self.revive();
        }
        let limit = match self.is_filtered {
            true => FILTERED_DOWN_ROUNDS,
            false => DOWN_ROUNDS,
        };
        if self.silent >= limit && !self.is_down {
            (self.is_down, self.good) = (true, 0);
            self.strike(2);
        }
        self.settle();
        if !is_alive || self.good >= STEADY_ROUNDS || (!self.is_down && self.down_ticks < REPORT_TICKS) {
            self.down_ticks = 0;
        } else if self.is_down {
            self.down_ticks = self.down_ticks.saturating_add(1);
        }
        if self.good >= SETTLED_ROUNDS {
            self.grace_until = 0;
        }
    }

    fn revive(&mut self) {
        if self.is_down && self.has_answered {
            let is_repeated = self.strikes.len() > 2;
            self.held_until = self.now + if is_repeated { REPEATED_HOLD_TICKS } else { HOLD_TICKS };
        }
        (self.silent, self.host_silent, self.is_down, self.has_answered) = (0, 0, false, true);
    }

    fn strike(&mut self, count: usize) {
        let now = self.now;
        if !self.has_answered || now < self.grace_until {
            return;
        }
        self.strikes.retain(|at| now - at < STRIKE_TICKS);
        self.strikes.extend(std::iter::repeat_n(now, count));
        self.strikes
            .drain(..self.strikes.len().saturating_sub(FLAPPING_STRIKES));
        if self.strikes.len() == FLAPPING_STRIKES || now < self.flapping_until {
            self.flapping_until = now + FLAPPING_TICKS;
        }
    }

    /// Scores the rounds that are complete, or that a later answer has overtaken. A slow answer is therefore no loss.
    fn settle(&mut self) {
        while let Some(round) = self.pending.front() {
            let (sent, answered) = (u32::from(round.full), round.answered.count_ones());
            let is_overtaken = (self.pending.iter().skip(1)).any(|it| it.answered != 0 || it.is_small_answered);
            if answered < sent && !is_overtaken && self.pending.len() <= PENDING_MAX {
                return;
            }
            let lost = if answered > 0 {
                (self.good, self.bad, self.only_small) = (self.good.saturating_add(1), 0, 0);
                sent - answered
            } else {
                (self.good, self.bad) = (0, self.bad.saturating_add(1));
                self.only_small = self.only_small.saturating_add(u32::from(round.is_small_answered));
                // An outage or a size limit is one loss, however long it lasts.
                u32::from(self.bad == 1)
            };
            self.pending.pop_front();
            if lost > 0 {
                self.burst_until = self.now + BURST_TICKS;
            }
            self.score = (self.score + lost * LOSS_SCORE).saturating_sub(answered).min(SCORE_MAX);
            if self.score >= LOSSY_SCORE && !self.is_lossy {
                (self.is_lossy, self.score) = (true, SCORE_MAX);
            }
            self.is_lossy &= self.score > 0;
            self.has_mtu_fault = self.only_small >= STEADY_ROUNDS || (self.has_mtu_fault && self.good < STEADY_ROUNDS);
        }
    }

    /// Starts a round at the current tick.
    pub(crate) fn next_round(&mut self) -> Round {
        let is_measuring = self.now < self.burst_until || self.is_lossy;
        let is_burst = is_measuring && !(self.is_down || self.is_filtered || self.has_mtu_fault);
        let is_silent = self.silent >= FALLBACK_ROUNDS;
        let has_settled = self.good >= SETTLED_ROUNDS && self.silent == 0 && !is_measuring;
        let round = Round {
            full: if is_burst { BURST } else { 1 },
            is_short: has_settled && self.now < self.full_size_at,
            has_small: self.silent > 0 || self.bad > 0,
            // Kernels limit their ICMP errors to one a second.
            has_fallback: (is_silent || self.is_filtered)
                && self.now >= self.fallback_at
                && (self.is_alive || !self.is_down),
            has_host: is_silent,
        };
        if !round.is_short {
            self.full_size_at = self.now + FULL_SIZE_TICKS;
        }
        if round.has_fallback {
            self.fallback_at = self.now + TICKS_PER_S;
        }
        self.silent = self.silent.saturating_add(1);
        self.echo_silent = self.echo_silent.saturating_add(1);
        self.host_silent = self.host_silent.saturating_add(u32::from(round.has_host));
        self.pending.push_back(Pending {
            tick: self.now,
            full: round.full,
            answered: 0,
            is_small_answered: false,
        });
        round
    }

    /// Returns the path's need for a round.
    pub(crate) fn urgency(&self) -> Urgency {
        match (self.is_down, self.is_alive) {
            (true, false) => Urgency::Routine,
            (false, _) if self.silent > 0 && !(self.is_filtered && self.is_alive) => Urgency::Silent,
            (true, true) | (false, false) => Urgency::Suspect,
            _ if self.now < self.burst_until || self.is_degraded() || self.down_ticks > 0 => Urgency::Suspect,
            _ => Urgency::Routine,
        }
    }

    /// Returns whether the path has ever carried a probe.
    pub(crate) fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Returns whether the path carries nothing at present.
    pub(crate) fn is_down(&self) -> bool {
        self.is_down && (self.has_answered || !self.is_forbidden)
    }

    /// Returns whether the last few probes were lost, or at least the full-size ones.
    pub(crate) fn is_failing(&self) -> bool {
        self.is_down() || !self.is_filtered && !self.is_forbidden && self.silent.max(self.bad) >= SHORT_OUTAGE_ROUNDS
    }

    /// Returns whether the peer's host is unreachable too. A host that never answered may only ignore echo requests.
    pub(crate) fn is_host_down(&self) -> bool {
        let is_silent = self.host_silent >= DOWN_ROUNDS - FALLBACK_ROUNDS;
        self.is_down() && is_silent && (self.has_host_answered || !self.is_alive)
    }

    /// Returns whether traffic should prefer other paths.
    pub(crate) fn is_degraded(&self) -> bool {
        self.now < self.held_until || self.fault().is_some()
    }

    /// Returns the fault to report.
    pub(crate) fn fault(&self) -> Option<PathFault> {
        let is_steadily_down = self.silent >= STEADY_OUTAGE_ROUNDS && self.down_ticks >= REPORT_TICKS;
        let faults = [
            (self.now < self.flapping_until && !is_steadily_down, PathFault::Flapping),
            (
                self.down_ticks >= REPORT_TICKS && (self.has_answered || !self.is_forbidden),
                PathFault::Down,
            ),
            (self.has_mtu_fault, PathFault::Mtu),
            (self.is_lossy, PathFault::Lossy),
        ];
        let (_, fault) = faults.into_iter().find(|(is_present, _)| *is_present)?;
        (self.now >= self.grace_until).then_some(fault)
    }

    /// Returns whether the path is known to work.
    pub(crate) fn works(&self) -> bool {
        self.has_answered && !self.is_down && !self.has_mtu_fault && !self.is_lossy && self.fault().is_none()
    }
}
