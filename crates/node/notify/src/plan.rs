//! The choice of the sender, and of the notifications that are due.

use std::collections::{BTreeMap, BTreeSet};

use engenho_host::announce::NotifierReport;
use engenho_survival::reboot::Reboot;
use foundation::escape::clean;
use foundation::finding::{Finding, Severity};
use revoada_core::MemberId;

use crate::ledger::{Entry, Key, Ledger, key};

/// Time for which a finding must last before it is sent. An election or a member's restart takes less.
pub(crate) const RAISE_MS: u64 = 8_000;
/// Time for which a finding must be gone before it is resolved.
const CLEAR_MS: u64 = 10_000;
/// Number of flaps from which a finding must be gone for [`DAMPED_MS`], doubled with each further flap.
const FLAPS_MAX: u32 = 3;
const DAMPED_MS: u64 = 5 * 60 * 1000;
const DAMPED_MS_MAX: u64 = 60 * 60 * 1000;
/// Number of failed deliveries in a row after which another member sends.
const ATTEMPTS_MAX: u32 = 3;
/// Number of findings of each severity that fire at once. Further ones wait.
pub(crate) const FIRING_MAX: usize = 200;
/// Maximum size of a message or a remedy, and of a code or a subject.
const TEXT_BYTES_MAX: usize = 500;
const NAME_BYTES_MAX: usize = 330;

/// A live control member that has the settings.
pub(crate) struct Candidate {
    pub id: MemberId,
    pub is_replica: bool,
    pub report: NotifierReport,
}

/// Returns the sender. Failed deliveries pass the task on, and a member that returns does not take it back.
pub(crate) fn sender(candidates: &[Candidate]) -> Option<MemberId> {
    // Only a replica knows the findings about objects.
    let rank = |it: &&Candidate| {
        (
            !it.is_replica,
            it.report.failures / ATTEMPTS_MAX,
            it.report.since_ms,
            it.id,
        )
    };
    candidates.iter().min_by_key(rank).map(|it| it.id)
}

/// Returns true if a finding is sent, and stops the heartbeat. A failure of either would keep itself alive.
fn is_sent(finding: &Finding) -> bool {
    finding.needs_person() && !matches!(&*finding.code, "NotifyFailed" | "HeartbeatFailed")
}

/// Returns a finding with bounded texts that have no control characters.
pub(crate) fn bounded(finding: &Finding) -> Finding {
    let cut = |text: &str, bytes: usize| match text.len() > bytes {
        true => clean(&text[..text.floor_char_boundary(bytes - 3)]) + "...",
        false => clean(text),
    };
    Finding {
        code: cut(&finding.code, NAME_BYTES_MAX).into(),
        severity: finding.severity,
        subject: cut(&finding.subject, NAME_BYTES_MAX),
        message: cut(&finding.message, TEXT_BYTES_MAX),
        remedy: cut(&finding.remedy, TEXT_BYTES_MAX),
    }
}

/// Returns true if `finding` may be missing only because of `cause`, which says that a list is cut short or unknown.
fn may_hide(cause: &Finding, finding: &Finding) -> bool {
    let is_of_object = finding.subject != "cluster" && finding.member().is_none();
    let is_of_volume = ["Volume", "SnapshotSchedule"]
        .iter()
        .any(|start| finding.code.starts_with(start));
    match &*cause.code {
        "WorkloadsUnchecked" => finding.code != "MemberDead" && finding.code != "QuorumLost",
        "MoreWorkloadProblems" => is_of_object && !is_of_volume,
        "Omitted" => is_of_object && is_of_volume,
        "BackupOverdue" | "BackupDamaged" => is_of_object && finding.code == cause.code,
        _ => false,
    }
}

/// A finding, with the member that alone knows it.
pub(crate) type Reported = (Finding, Option<String>);

/// Returns the reboot that this member's own findings report.
pub(crate) fn reboot_in(all: &[Reported]) -> Option<Reboot> {
    let local = all.iter().filter(|(_, reporter)| reporter.is_none());
    Reboot::of(local.map(|(finding, _)| finding))
}

/// The sender's knowledge at one moment.
#[derive(Default)]
pub(crate) struct Observation {
    findings: BTreeMap<Key, Reported>,
    /// The findings about the whole cluster, of every severity.
    general: Vec<Finding>,
    /// The machine that is being rebooted.
    rebooting: Option<Reboot>,
    /// False if any finding may be missing, as without a quorum. None is resolved then.
    pub is_complete: bool,
    /// The members whose own findings are unknown. Those that were sent are not resolved.
    pub silent: BTreeSet<String>,
}

impl Observation {
    /// Keeps one finding for each code and subject, and counts the others in its message.
    pub(crate) fn of(all: impl IntoIterator<Item = Reported>) -> Self {
        let all = Vec::from_iter(all);
        let mut seen = Self {
            rebooting: reboot_in(&all),
            ..Self::default()
        };
        let mut messages: BTreeMap<Key, BTreeSet<String>> = BTreeMap::new();
        for (finding, reporter) in all {
            if finding.subject == "cluster" {
                seen.general.push(finding.clone());
            }
            if is_sent(&finding) {
                let finding = bounded(&finding);
                let key = key(&finding);
                messages.entry(key.clone()).or_default().insert(finding.message.clone());
                let (_, first_reporter) = seen.findings.entry(key).or_insert((finding, None));
                *first_reporter = first_reporter.take().or(reporter);
            }
        }
        for ((finding, _), messages) in seen.findings.values_mut().zip(messages.values()) {
            if messages.len() > 1 {
                finding.message += &format!(" (and {} more)", messages.len() - 1);
            }
        }
        seen
    }

    fn unexpected(&self) -> impl Iterator<Item = (&Key, &Reported)> {
        let rebooting = self.rebooting.as_ref();
        let all = self.findings.iter();
        all.filter(move |(_, (finding, _))| rebooting.is_none_or(|reboot| !reboot.explains(finding)))
    }

    /// Returns true if the heartbeat may be sent.
    pub(crate) fn is_well(&self) -> bool {
        self.is_complete && self.unexpected().next().is_none()
    }

    /// Returns true if a sent finding is known to be gone.
    fn lacks(&self, key: &str, entry: &Entry) -> bool {
        let finding = &entry.finding;
        let subject = finding.member().filter(|_| finding.code != "MemberDead");
        let is_unknown = match &entry.reporter {
            Some(reporter) => self.silent.contains(reporter),
            None if subject.is_some_and(|name| self.silent.contains(name)) => true,
            None => self.general.iter().any(|cause| may_hide(cause, finding)),
        };
        self.is_complete && !is_unknown && !self.findings.contains_key(key)
    }
}

/// A time on the member's monotonic clock, and on its wall clock.
#[derive(Clone, Copy)]
pub(crate) struct Now {
    pub uptime_ms: u64,
    pub unix_ms: u64,
}

/// The timers of findings that differ from the ledger, on the monotonic clock.
#[derive(Default)]
pub(crate) struct Damper {
    /// The first and the last sight of each unsent finding. A short absence does not reset it.
    raising: BTreeMap<Key, (u64, u64)>,
    /// The time at which each absent finding is resolved.
    clearing: BTreeMap<Key, u64>,
}

impl Damper {
    /// Returns the notifications that are due, the most urgent first. They stay due until the ledger has them.
    pub(crate) fn due(&mut self, ledger: &Ledger, seen: &Observation, now: Now) -> Vec<Entry> {
        let is_firing = |key: &str| ledger.entries.get(key).is_some_and(|entry| entry.is_firing);
        self.raising
            .retain(|key, (_, last_ms)| !is_firing(key) && now.uptime_ms <= *last_ms + CLEAR_MS);
        let mut due = Vec::new();
        for (key, (finding, reporter)) in seen.unexpected().filter(|(key, _)| !is_firing(key)) {
            let (first_ms, last_ms) = self.raising.entry(key.clone()).or_insert((now.uptime_ms, 0));
            *last_ms = now.uptime_ms;
            if now.uptime_ms >= *first_ms + RAISE_MS {
                due.push(Entry {
                    reporter: reporter.clone(),
                    ..ledger.fire(finding.clone(), now.unix_ms)
                });
            }
        }
        due.sort_by_key(|entry| std::cmp::Reverse(entry.finding.severity));
        let mut counts: BTreeMap<Severity, usize> = BTreeMap::new();
        for (_, entry) in ledger.firing() {
            *counts.entry(entry.finding.severity).or_default() += 1;
        }
        due.retain(|entry| {
            let count = counts.entry(entry.finding.severity).or_default();
            *count += 1;
            *count <= FIRING_MAX || entry.finding.code == "QuorumLost"
        });

        let earlier = std::mem::take(&mut self.clearing);
        for (key, entry) in ledger.firing().filter(|(key, entry)| seen.lacks(key, entry)) {
            let at_ms = earlier
                .get(key)
                .copied()
                .unwrap_or(now.uptime_ms + clear_ms(entry.flaps));
            self.clearing.insert(key.clone(), at_ms);
            if now.uptime_ms >= at_ms {
                due.push(entry.resolve(now.unix_ms));
            }
        }
        due
    }

    /// Returns true if a timer ends soon, so that the sender must look often.
    pub(crate) fn is_busy(&self, now: Now) -> bool {
        !self.raising.is_empty() || self.clearing.values().any(|at_ms| *at_ms <= now.uptime_ms + CLEAR_MS)
    }
}

fn clear_ms(flaps: u32) -> u64 {
    match flaps.checked_sub(FLAPS_MAX) {
        None => CLEAR_MS,
        Some(more) => (DAMPED_MS << more.min(8)).min(DAMPED_MS_MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sender that looks each second.
    #[derive(Default)]
    struct World {
        damper: Damper,
        ledger: Ledger,
        second: u64,
    }

    impl World {
        /// Lets time pass, and returns the notifications as `SECOND +CODE` or `SECOND -CODE`.
        fn pass(&mut self, seconds: u64, seen: &Observation) -> Vec<String> {
            let mut sent = Vec::new();
            for _ in 0..seconds {
                let now = Now {
                    uptime_ms: self.second * 1000,
                    unix_ms: self.second * 1000,
                };
                let due = self.damper.due(&self.ledger, seen, now);
                for entry in &due {
                    let sign = if entry.is_firing { '+' } else { '-' };
                    sent.push(format!("{} {sign}{}", self.second, entry.finding.code));
                }
                self.ledger.add(due);
                self.second += 1;
            }
            sent
        }
    }

    fn seen(findings: &[Finding]) -> Observation {
        Observation {
            is_complete: true,
            ..Observation::of(findings.iter().map(|finding| (finding.clone(), None)))
        }
    }

    fn disk(message: &str) -> Finding {
        Finding::warning("DiskLow", message, "free space").about_member("n2")
    }

    fn dead(name: &str) -> Finding {
        Finding::alarm("MemberDead", "", "").about_member(name)
    }

    fn quorum_lost() -> Finding {
        Finding::alarm("QuorumLost", "", "").about_cluster()
    }

    const NONE: [&str; 0] = [];

    #[test]
    fn finding_is_sent_once_and_again_when_it_clears() {
        let mut world = World::default();
        assert_eq!(world.pass(20, &seen(&[disk("2 GiB left")])), ["8 +DiskLow"]);
        assert_eq!(world.pass(3600, &seen(&[disk("1 GiB left")])), NONE);
        assert_eq!(world.pass(3600, &seen(&[])), ["3630 -DiskLow"]);
    }

    #[test]
    fn next_sender_repeats_nothing_and_resolves_what_the_first_sent() {
        let mut world = World::default();
        world.pass(20, &seen(&[disk("")]));
        world.damper = Damper::default();
        assert_eq!(world.pass(20, &seen(&[disk("")])), NONE);
        assert_eq!(world.pass(20, &seen(&[])), ["50 -DiskLow"]);
    }

    #[test]
    fn blip_is_not_sent_but_an_intermittent_finding_is_sent_once() {
        let mut world = World::default();
        assert_eq!(world.pass(7, &seen(&[disk("")])), NONE);
        assert_eq!(world.pass(13, &seen(&[])), NONE);
        let mut sent = Vec::new();
        for _ in 0..100 {
            sent.extend(world.pass(3, &seen(&[disk("")])));
            sent.extend(world.pass(6, &seen(&[])));
        }
        assert_eq!(sent, ["29 +DiskLow"]);
    }

    #[test]
    fn flapping_finding_stays_firing_until_it_is_quiet() {
        let mut world = World::default();
        let mut sent = Vec::new();
        for _ in 0..60 {
            sent.extend(world.pass(30, &seen(&[disk("")])));
            sent.extend(world.pass(30, &seen(&[])));
        }
        assert_eq!((sent.len(), sent[6].as_str()), (7, "188 +DiskLow"));
        assert_eq!(world.pass(1200, &seen(&[])), ["3870 -DiskLow"]);
        assert_eq!(world.pass(20, &seen(&[disk("")])), ["4808 +DiskLow"]);
        assert_eq!(world.pass(20, &seen(&[])), ["4830 -DiskLow"]);
    }

    #[test]
    fn lost_quorum_is_sent_and_nothing_unknown_is_resolved() {
        let mut world = World::default();
        world.pass(10, &seen(&[disk("")]));
        let lost = Observation::of([(quorum_lost(), None)]);
        assert_eq!(world.pass(90, &lost), ["18 +QuorumLost"]);
        let mut without_n2 = seen(&[]);
        without_n2.silent.insert("n2".to_owned());
        assert_eq!(world.pass(100, &without_n2), ["110 -QuorumLost"]);
        assert_eq!(world.pass(100, &seen(&[])), ["210 -DiskLow"]);
    }

    #[test]
    fn finding_is_not_resolved_by_the_death_of_its_reporter() {
        let mut world = World::default();
        let full = Finding::warning("ClaimFull", "", "").about("claim", "shop/data");
        world.pass(
            10,
            &Observation::of([(full.clone(), None), (full, Some("n2".to_owned()))]),
        );
        let mut without_n2 = seen(&[dead("n2")]);
        without_n2.silent.insert("n2".to_owned());
        assert_eq!(world.pass(90, &without_n2), ["18 +MemberDead"]);
        let warming_up = Observation {
            silent: without_n2.silent,
            ..seen(&[])
        };
        assert_eq!(world.pass(100, &warming_up), ["110 -MemberDead"]);
        assert_eq!(world.pass(100, &seen(&[])), ["210 -ClaimFull"]);
    }

    #[test]
    fn finding_is_not_resolved_while_its_list_is_cut_short_or_unknown() {
        let crashing = Finding::warning("CrashLoop", "", "").about("deployment", "shop/web");
        let degraded = Finding::warning("VolumeDegraded", "", "").about("volume", "shop/data");
        for (cause, still_firing) in [
            (Finding::notice("Omitted", "", ""), vec!["VolumeDegraded"]),
            (Finding::warning("MoreWorkloadProblems", "", ""), vec!["CrashLoop"]),
            (
                Finding::warning("WorkloadsUnchecked", "", ""),
                vec!["CrashLoop", "VolumeDegraded"],
            ),
            (Finding::notice("SurvivalUnchecked", "", ""), vec![]),
        ] {
            let mut world = World::default();
            world.pass(10, &seen(&[crashing.clone(), degraded.clone(), dead("n2")]));
            world.pass(60, &seen(&[cause.clone().about_cluster()]));
            let firing = world.ledger.firing().map(|(_, entry)| &*entry.finding.code);
            assert_eq!(Vec::from_iter(firing.filter(|code| *code != cause.code)), still_firing);
        }
    }

    #[test]
    fn many_warnings_hold_back_no_alarm_and_many_alarms_not_the_lost_quorum() {
        let mut world = World::default();
        let names = Vec::from_iter((0..300).map(|n| n.to_string()));
        let mut all = Vec::from_iter(names.iter().map(|name| disk("").about_member(name)));
        assert_eq!(world.pass(10, &seen(&all)).len(), FIRING_MAX);
        all.extend(names.iter().map(|name| dead(name)));
        assert_eq!(world.pass(10, &seen(&all)).len(), FIRING_MAX);
        all.push(quorum_lost());
        assert_eq!(world.pass(10, &seen(&all)), ["28 +QuorumLost"]);
    }

    #[test]
    fn planned_reboot_is_not_sent_but_the_death_of_another_machine_is() {
        let mut world = World::default();
        let mut all = vec![
            Finding::notice("MaintenanceRunning", "", "").about_member("n2"),
            Finding::warning("QuorumAtRisk", "", "").about_cluster(),
            dead("n2"),
        ];
        assert!(seen(&all).is_well());
        assert_eq!(world.pass(100, &seen(&all)), NONE);
        all.push(dead("n3"));
        assert_eq!(world.pass(100, &seen(&all)), ["108 +MemberDead", "108 +QuorumAtRisk"]);
        assert_eq!(world.pass(100, &seen(&all[1..])), ["208 +MemberDead"]);
    }

    #[test]
    fn copies_count_once_and_only_sent_findings_stop_the_heartbeat() {
        let observation = seen(&[disk("a"), disk("a"), disk("b\n"), disk(&"é".repeat(9000))]);
        assert_eq!(observation.findings["DiskLow member/n2"].0.message, "a (and 2 more)");
        assert!(!observation.is_well() && !Observation::of([]).is_well());
        assert!(bounded(&disk(&"é".repeat(9000))).message.len() <= TEXT_BYTES_MAX);
        let harmless = [
            Finding::notice("UseGranted", "", ""),
            Finding::warning("HeartbeatFailed", "", ""),
        ];
        assert!(seen(&harmless).is_well());
    }

    #[test]
    fn sender_is_the_oldest_replica_with_the_fewest_failures() {
        let of = |rows: &[(bool, u32, u64)]| {
            let candidates = (0..).zip(rows).map(|(n, &(is_replica, failures, since_ms))| Candidate {
                id: MemberId([n; 32]),
                is_replica,
                report: NotifierReport { since_ms, failures },
            });
            sender(&Vec::from_iter(candidates)).map(|id| id.0[0])
        };
        assert_eq!(of(&[(true, 0, 9), (true, 0, 5), (false, 0, 1)]), Some(1));
        assert_eq!(of(&[(true, 0, 9), (true, 2, 5)]), Some(1));
        assert_eq!(of(&[(true, 0, 9), (true, 3, 5)]), Some(0));
        assert_eq!(of(&[(false, 3, 9)]), Some(0));
    }
}
