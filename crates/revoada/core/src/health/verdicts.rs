//! The cluster's verdicts on its members, and the actions that each verdict permits.

use std::collections::BTreeMap;

use super::{Cause, FaultyPath, Finding, PATHS_MAX, Report};
use crate::id::MemberId;
use crate::view::Liveness;

/// Maximum number of findings that are read from one report.
const FINDINGS_MAX: usize = 8;

/// Returns the time that a finding must last before roles or pods move. A fault that all members share is reported by
/// all within that time, and a replica can install a snapshot.
const fn confirm_ms(cause: Cause) -> u64 {
    match cause {
        Cause::ReplicaStalled => 15_000,
        // It is reported at the start of an outage, for which the other members need longer.
        Cause::NetworkFlapping => 8_000,
        _ => 3_000,
    }
}

/// One admitted member, as an input of [`Verdicts::judge`].
#[derive(Debug, Clone, Copy)]
pub struct Subject<'a> {
    /// The member.
    pub id: MemberId,
    /// True for a control member.
    pub is_trusted: bool,
    /// Its state in the failure detector.
    pub liveness: Liveness,
    /// Its latest report.
    pub report: &'a Report,
}

impl<'a> Subject<'a> {
    /// Creates a subject.
    pub const fn new(id: MemberId, is_trusted: bool, liveness: Liveness, report: &'a Report) -> Self {
        Self {
            id,
            is_trusted,
            liveness,
            report,
        }
    }

    fn is_dead(&self) -> bool {
        matches!(self.liveness, Liveness::Dead { .. })
    }
}

/// One finding about a member, and the weight that it has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict {
    /// The member's finding.
    pub finding: Finding,
    /// True once the finding has lasted long enough to move roles or pods.
    pub is_confirmed: bool,
    since_ms: u64,
}

impl Verdict {
    /// Returns the cause.
    pub const fn cause(&self) -> Cause {
        self.finding.cause
    }

    /// Returns whether the fault is present and has lasted.
    pub const fn is_actionable(&self) -> bool {
        self.is_confirmed && !self.finding.is_recovering
    }
}

/// The verdicts on all members. The default finds nobody unhealthy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdicts {
    members: BTreeMap<MemberId, Vec<Verdict>>,
    paths: BTreeMap<(MemberId, MemberId), FaultyPath>,
    is_widespread: bool,
    pub(super) holds_roles: bool,
}

impl Verdicts {
    /// Returns the verdicts that follow these at `now_ms`, on any monotonic clock. `subjects` are all admitted members.
    #[must_use]
    pub fn judge(&self, subjects: &[Subject<'_>], now_ms: u64) -> Self {
        let mut next = Self::default();
        let is_live = |id: &MemberId| subjects.iter().any(|it| it.id == *id && it.liveness.is_alive());
        for subject in subjects {
            // A flapping member is expected to be dead at times, and a failed disk makes its member exit.
            let outlasts = |finding: &Finding| {
                finding.cause == Cause::NetworkFlapping
                    || (finding.cause == Cause::DiskFailed && !finding.is_recovering)
            };
            let findings = subject.report.findings.iter().take(FINDINGS_MAX);
            let counts = |finding: &&Finding| !subject.is_dead() || outlasts(finding);
            for finding in findings.filter(counts) {
                let verdict = self.follow(&subject.id, finding, now_ms);
                next.members.entry(subject.id).or_default().push(verdict);
            }
            for (peer, path) in subject.report.paths.iter().take(PATHS_MAX) {
                if !subject.is_dead() && is_live(peer) {
                    next.paths.insert((subject.id, *peer), *path);
                }
            }
        }
        let down = subjects.iter().filter(|it| it.is_dead() || next.is_degraded(&it.id));
        next.is_widespread = down.count() * 2 > subjects.len();
        // Only control members count here, so that nodes cannot keep a hung voter in place.
        let control = subjects.iter().filter(|it| it.is_trusted && !it.is_dead());
        next.holds_roles = control.clone().filter(|it| !next.can_serve(&it.id)).count() * 2 > control.count();
        #[cfg(feature = "mutations")]
        if sim_mutation::is("ignore-shared-faults") {
            (next.is_widespread, next.holds_roles) = (false, false);
        }
        next
    }

    fn follow(&self, id: &MemberId, finding: &Finding, now_ms: u64) -> Verdict {
        let cause = finding.cause;
        let is_same = |known: Cause| {
            known == cause || (known.is_disk() && cause.is_disk()) || (known.is_network() && cause.is_network())
        };
        let known = self.of(id).iter().find(|verdict| is_same(verdict.cause()));
        let since_ms = known.map_or(now_ms, |verdict| verdict.since_ms);
        let has_lasted = !finding.is_recovering && now_ms.saturating_sub(since_ms) >= confirm_ms(cause);
        Verdict {
            finding: Finding {
                is_recovering: finding.is_recovering,
                ..Finding::new(cause, &finding.detail)
            },
            is_confirmed: has_lasted || known.is_some_and(|verdict| verdict.is_confirmed),
            since_ms,
        }
    }

    /// Returns the verdicts on a member. A healthy member has none.
    pub fn of(&self, id: &MemberId) -> &[Verdict] {
        self.members.get(id).map_or(&[], Vec::as_slice)
    }

    /// Returns all verdicts, each with its member.
    pub fn iter(&self) -> impl Iterator<Item = (&MemberId, &Verdict)> {
        let members = self.members.iter();
        members.flat_map(|(id, verdicts)| verdicts.iter().map(move |verdict| (id, verdict)))
    }

    /// Returns the faulty paths between live members, by the reporting member and its peer.
    pub fn paths(&self) -> &BTreeMap<(MemberId, MemberId), FaultyPath> {
        &self.paths
    }

    /// Returns whether most members are dead or degraded. They probably share a cause, so no pod may be moved.
    pub const fn is_widespread(&self) -> bool {
        self.is_widespread
    }

    /// Returns whether a member's replica can be relied on for requests and watches.
    pub fn can_serve(&self, id: &MemberId) -> bool {
        !self.has(id, |cause| cause.is_disk() || cause == Cause::ReplicaStalled)
    }

    /// Returns whether a member's disk takes no writes at present.
    pub fn is_unwritable(&self, id: &MemberId) -> bool {
        let mut verdicts = self.of(id).iter();
        verdicts.any(|verdict| verdict.cause().is_disk() && !verdict.finding.is_recovering)
    }

    /// Returns whether traffic, virtual IPs and new pods should go to other members.
    pub fn is_degraded(&self, id: &MemberId) -> bool {
        self.has(id, |cause| cause.is_disk() || cause.is_network())
    }

    /// Returns the verdict for which a member's pods should be replaced elsewhere.
    pub fn reason_to_vacate(&self, id: &MemberId) -> Option<&Verdict> {
        let mut verdicts = self.of(id).iter().filter(|_| !self.is_widespread);
        verdicts.find(|verdict| verdict.is_actionable() && (verdict.cause().is_disk() || verdict.cause().is_network()))
    }

    pub(super) fn has(&self, id: &MemberId, matches: impl Fn(Cause) -> bool) -> bool {
        self.of(id).iter().any(|verdict| matches(verdict.cause()))
    }
}
