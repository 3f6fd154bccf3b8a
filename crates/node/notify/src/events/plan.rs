//! The choice of the findings that are due as Events, and the form of their Events.

use std::collections::BTreeMap;

use engenho_survival::is_workload_problem;
use foundation::finding::{Finding, Severity};
use foundation::human::rfc3339;
use serde_json::{Value, json};

use crate::ledger::{Key, key};
use crate::plan::{FIRING_MAX, RAISE_MS, Reported, bounded, reboot_in};

/// Time for which a recorded finding must be gone before its return is recorded.
const FORGET_MS: u64 = 10 * 60 * 1000;
/// Number of Events in one pass.
const WRITES_MAX: usize = 20;

struct Sighting {
    severity: Severity,
    first_ms: u64,
    last_ms: u64,
    is_recorded: bool,
}

/// The findings that one leader has seen, on its monotonic clock.
#[derive(Default)]
pub(super) struct Tracker {
    seen: BTreeMap<Key, Sighting>,
}

/// Workloads have Events of their own, and nothing can be written without a quorum.
fn has_event(finding: &Finding) -> bool {
    finding.needs_person() && !is_workload_problem(finding) && finding.code != "QuorumLost"
}

/// Some alarms last only a moment. Warnings and a member's absence also come with every restart and election.
fn delay_ms(finding: &Finding) -> u64 {
    match finding.severity == Severity::Alarm && finding.code != "MemberDead" {
        true => 0,
        false => RAISE_MS,
    }
}

impl Tracker {
    /// Returns the findings to record, the most severe first. They stay due until [`Self::recorded`].
    pub(super) fn due(&mut self, all: &[Reported], now_ms: u64) -> Vec<Finding> {
        let rebooting = reboot_in(all);
        let mut current = BTreeMap::new();
        for (finding, _) in all {
            if has_event(finding) && rebooting.as_ref().is_none_or(|reboot| !reboot.explains(finding)) {
                let finding = bounded(finding);
                current.entry(key(&finding)).or_insert(finding);
            }
        }
        self.seen
            .retain(|key, it| current.contains_key(key) || it.is_recorded && now_ms < it.last_ms + FORGET_MS);
        let mut counts: BTreeMap<Severity, usize> = BTreeMap::new();
        for sighting in self.seen.values() {
            *counts.entry(sighting.severity).or_default() += 1;
        }
        let mut due = Vec::new();
        for (key, finding) in current {
            if !self.seen.contains_key(&key) {
                let count = counts.entry(finding.severity).or_default();
                if *count >= FIRING_MAX {
                    continue;
                }
                *count += 1;
            }
            let sighting = self.seen.entry(key).or_insert(Sighting {
                severity: finding.severity,
                first_ms: now_ms,
                last_ms: now_ms,
                is_recorded: false,
            });
            sighting.last_ms = now_ms;
            if !sighting.is_recorded && now_ms >= sighting.first_ms + delay_ms(&finding) {
                due.push(finding);
            }
        }
        due.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        due.truncate(WRITES_MAX);
        due
    }

    pub(super) fn recorded(&mut self, finding: &Finding) {
        if let Some(sighting) = self.seen.get_mut(&key(finding)) {
            sighting.is_recorded = true;
        }
    }

    /// Returns true if a finding waits for its Event.
    pub(super) fn is_pending(&self) -> bool {
        self.seen.values().any(|sighting| !sighting.is_recorded)
    }
}

/// Returns the Event of a finding, on the Node of its member or else of the leader. Every leader gives it the same name.
pub(super) fn event(finding: &Finding, leader: &str, unix_ms: u64) -> Value {
    let node = finding.member().unwrap_or(leader);
    let is_of_machines = finding.member().is_some() || finding.subject == "cluster";
    // The others can name objects of any namespace, which the users of `default` may not see.
    let namespace = match finding.severity == Severity::Alarm && is_of_machines {
        true => "default",
        false => "kube-system",
    };
    let name = format!("finding.{}", &blake3::hash(key(finding).as_bytes()).to_hex()[..16]);
    let now = rfc3339(unix_ms / 1000 * 1000);
    json!({
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        // The kubelet uses the name as the UID, and `kubectl describe node` searches for that.
        "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": node, "uid": node},
        "type": "Warning",
        "reason": finding.code,
        "message": finding.to_string(),
        "count": 1,
        "firstTimestamp": now,
        "lastTimestamp": now,
        // Without this and the next three, an Event about a Node must be in `default`.
        "eventTime": now.replace('Z', ".000000Z"),
        "action": "Report",
        "reportingComponent": "engenho",
        "reportingInstance": leader,
        "source": {"component": "engenho"},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [&str; 0] = [];

    /// Records everything that is due, and returns the codes.
    fn pass(tracker: &mut Tracker, findings: &[Finding], second: u64) -> Vec<String> {
        let all = Vec::from_iter(findings.iter().map(|finding| (finding.clone(), None)));
        let due = tracker.due(&all, second * 1000);
        due.iter().for_each(|finding| tracker.recorded(finding));
        due.iter().map(|finding| finding.code.to_string()).collect()
    }

    fn low(message: &str) -> Finding {
        Finding::warning("DiskLow", message, "free space").about_member("n2")
    }

    fn full() -> Finding {
        Finding::alarm("DiskFull", "full", "").about_member("n2")
    }

    #[test]
    fn alarm_is_recorded_at_once_and_a_warning_once_it_has_lasted() {
        let tracker = &mut Tracker::default();
        assert_eq!(pass(tracker, &[low("2 GiB"), full()], 0), ["DiskFull"]);
        assert_eq!(pass(tracker, &[full()], 5), NONE);
        assert!(!tracker.is_pending());
        assert_eq!(pass(tracker, &[low("2 GiB"), full()], 10), NONE);
        assert!(tracker.is_pending());
        assert_eq!(pass(tracker, &[low("2 GiB"), full()], 20), ["DiskLow"]);
        assert_eq!(pass(tracker, &[low("1 GiB"), full()], 9000), NONE);
        assert!(!tracker.is_pending());
    }

    #[test]
    fn failed_write_stays_due_and_a_flapping_finding_is_recorded_once() {
        let tracker = &mut Tracker::default();
        assert_eq!(tracker.due(&[(full(), None)], 0), [full()]);
        assert_eq!(pass(tracker, &[full()], 5), ["DiskFull"]);
        for minute in 1..60 {
            assert_eq!(pass(tracker, &[], minute * 60 - 30), NONE);
            assert_eq!(pass(tracker, &[full()], minute * 60), NONE);
        }
        assert_eq!(pass(tracker, &[], 4200), NONE);
        assert_eq!(pass(tracker, &[full()], 4230), ["DiskFull"]);
    }

    #[test]
    fn notices_workload_problems_and_a_planned_reboot_get_no_event() {
        let tracker = &mut Tracker::default();
        let all = [
            Finding::notice("MaintenanceRunning", "", "").about_member("n2"),
            Finding::alarm("MemberDead", "", "").about_member("n2"),
            Finding::warning("CrashLoop", "", "").about("deployment", "shop/web"),
        ];
        assert_eq!(pass(tracker, &all, 0), NONE);
        assert_eq!(pass(tracker, &all, 60), NONE);
        assert_eq!(pass(tracker, &all[1..], 70), NONE);
        assert_eq!(pass(tracker, &all[1..], 80), ["MemberDead"]);
    }

    #[test]
    fn flood_of_warnings_is_bounded_and_holds_back_no_alarm() {
        let tracker = &mut Tracker::default();
        let mut all = Vec::from_iter((0..1000).map(|n| low("").about_member(&n.to_string())));
        let counts = Vec::from_iter((0..20).map(|n| pass(tracker, &all, n * 10).len()));
        assert_eq!(counts.iter().max(), Some(&WRITES_MAX));
        assert_eq!(counts.iter().sum::<usize>(), FIRING_MAX);
        all.push(full());
        assert_eq!(pass(tracker, &all, 200), ["DiskFull"]);
    }

    #[test]
    fn only_alarms_about_machines_are_in_the_default_namespace() {
        let place = |finding: Finding| {
            let event = event(&finding, "n1", 1500);
            json!([event["metadata"]["namespace"], event["involvedObject"]["name"]])
        };
        assert_eq!(place(full()), json!(["default", "n2"]));
        assert_eq!(place(full().about_cluster()), json!(["default", "n1"]));
        assert_eq!(place(low("")), json!(["kube-system", "n2"]));
        assert_eq!(place(full().about("claim", "shop/db")), json!(["kube-system", "n1"]));

        let first = event(&low("2 GiB"), "n1", 1500);
        assert_eq!(first["eventTime"], "1970-01-01T00:00:01.000000Z");
        assert_eq!(first["message"], "2 GiB: free space");
        assert_eq!(first["metadata"], event(&low("1 GiB"), "n3", 9000)["metadata"]);
    }
}
