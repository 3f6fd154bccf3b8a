//! The schedule of the probes of one host, and the conclusion from their answers.
//!
//! Silence proves nothing about a host behind NAT or a firewall. It counts only if the host answered while its member ran.

/// A machine is dead after this many unanswered probes in a row. As many make a running member's host hidden.
const MISSES: u32 = 4;
/// A silent member is cut off or frozen once its API port has accepted this many probes in a row. A restart closes it.
const ACCEPTS: u32 = 4;
/// Interval between probes of a host that refuses connections, and the least interval for each member of the cluster.
const INTERVAL_MS: u64 = 5_000;
const INTERVAL_PER_MEMBER_MS: u64 = 250;
/// Interval for a host behind a firewall, which may log each probe.
const FILTERED_INTERVAL_MS: u64 = 60_000;
/// Interval after an unanswered probe of a running member's host. It grows with each.
const RETRY_MS: u64 = 2_000;

/// The state of a member's process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Process {
    #[default]
    Running,
    /// It sends no heartbeats, for an unknown reason.
    Silent,
    /// It has exited or crashed while its host was up.
    Ended,
}

/// The result of a probe, from the weakest sign of life.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Answer {
    Silence,
    /// The probe could not be sent.
    Unknown,
    Accepted,
    Refused,
}

/// The answers of one host.
#[derive(Debug, Default)]
pub(super) struct Host {
    process: Process,
    /// True if the host answered while its member ran.
    is_visible: bool,
    /// True if it answers for a closed port too.
    refuses: bool,
    misses: u32,
    accepts: u32,
    due_ms: u64,
}

impl Host {
    /// Records the state of the process, and returns whether to probe now.
    pub(crate) fn is_due(&mut self, process: Process, now_ms: u64) -> bool {
        if (process == Process::Running) != (self.process == Process::Running) {
            (self.misses, self.accepts, self.due_ms) = (0, 0, now_ms);
        }
        if (self.process, process) != (Process::Ended, Process::Silent) {
            self.process = process;
        }
        now_ms >= self.due_ms && (self.is_visible || process == Process::Running)
    }

    /// Records the answer to a probe in a cluster of `members`.
    pub(crate) fn record(&mut self, answer: Answer, members: usize, now_ms: u64) {
        let is_answer = answer >= Answer::Accepted;
        let interval_ms = INTERVAL_MS.max(members as u64 * INTERVAL_PER_MEMBER_MS);
        let wait_ms = if self.process == Process::Running {
            self.misses = if is_answer { 0 } else { self.misses.saturating_add(1) };
            self.is_visible = is_answer || (self.is_visible && self.misses < MISSES);
            self.refuses = answer == Answer::Refused || (self.refuses && !is_answer);
            match answer {
                Answer::Refused => interval_ms,
                Answer::Accepted => FILTERED_INTERVAL_MS,
                _ => (u64::from(self.misses) * RETRY_MS).min(FILTERED_INTERVAL_MS),
            }
        } else {
            self.misses = if answer == Answer::Silence {
                self.misses.saturating_add(1)
            } else {
                0
            };
            self.accepts = match answer {
                Answer::Accepted => self.accepts.saturating_add(1),
                _ => 0,
            };
            self.refuses |= answer == Answer::Refused;
            if (1..MISSES).contains(&self.misses) {
                0
            } else {
                INTERVAL_MS
            }
        };
        self.due_ms = now_ms + wait_ms;
    }

    /// Returns whether the machine is dead to the cluster. A host that hides closed ports falls silent when the process
    /// ends, too.
    pub(crate) fn is_dead(&self) -> bool {
        let is_telling = match self.process {
            Process::Running => false,
            Process::Silent => true,
            Process::Ended => self.refuses,
        };
        let is_cut_off = self.process == Process::Silent && self.accepts >= ACCEPTS;
        is_cut_off || (is_telling && self.is_visible && self.misses >= MISSES)
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Accepted, Refused, Silence, Unknown};
    use super::Process::{Ended, Running, Silent};
    use super::*;

    /// Plays phases of so many seconds, and returns whether the machine then counts as dead.
    fn is_dead_after(phases: &[(Process, Answer, u64)]) -> bool {
        let (mut host, mut now_ms) = (Host::default(), 0);
        for (process, answer, seconds) in phases {
            for _ in 0..*seconds {
                now_ms += 1_000;
                if host.is_due(*process, now_ms) {
                    host.record(*answer, 3, now_ms);
                }
            }
        }
        host.is_dead()
    }

    #[test]
    fn host_that_stops_answering_is_dead() {
        let (open, filtered) = ((Running, Refused, 60), (Running, Accepted, 60));
        for (case, phases) in [
            ("power cut", &[open, (Running, Silence, 2), (Silent, Silence, 4)][..]),
            ("power cut behind a firewall", &[filtered, (Silent, Silence, 4)]),
            ("blocked mesh or frozen process", &[open, (Silent, Accepted, 16)]),
            ("shutdown", &[open, (Running, Silence, 1), (Ended, Silence, 4)]),
            (
                "stop, then power cut",
                &[filtered, (Ended, Refused, 60), (Ended, Silence, 9)],
            ),
        ] {
            assert!(is_dead_after(phases), "{case}");
        }
    }

    #[test]
    fn member_that_is_down_or_hidden_is_no_dead_machine() {
        let (open, filtered, silence) = ((Running, Refused, 60), (Running, Accepted, 60), (Silent, Silence, 600));
        for (case, phases) in [
            ("stop", &[open, (Ended, Refused, 600)][..]),
            ("brief freeze", &[open, (Silent, Accepted, 14)]),
            (
                "unnoticed crash",
                &[open, (Silent, Refused, 600), (Silent, Accepted, 14)],
            ),
            ("slow start", &[open, (Ended, Refused, 5), (Silent, Accepted, 600)]),
            ("brief loss", &[open, (Silent, Silence, 3)]),
            ("behind NAT", &[(Running, Silence, 60), silence]),
            ("never seen running", &[silence]),
            ("hidden since", &[open, (Running, Silence, 30), silence]),
            ("closed ports are hidden", &[filtered, (Ended, Silence, 5), silence]),
            ("probes cannot be sent", &[open, (Silent, Unknown, 600)]),
            ("the host is back", &[open, silence, (Silent, Refused, 5)]),
            ("the member is back", &[open, silence, (Running, Silence, 1)]),
        ] {
            assert!(!is_dead_after(phases), "{case}");
        }
    }
}
