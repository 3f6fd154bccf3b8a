//! The comparison of a drill's member with the plan, until all is settled or nothing moves any more.

use std::collections::BTreeMap;
use std::time::Duration;

use engenho_client::{Client, Selector};
use foundation::finding::Finding;
use k8s_openapi::api::core::v1::{Node, Pod};

use crate::plan::{CLAIM, Expected, Outcome, Plan, Subject, condition, is_ready, node_of};
use crate::report::{Item, Report};

/// Time for which all must stay settled, because a pod without a probe is ready until it crashes.
const STEADY_MS: u64 = 5_000;
/// The same while a pod is unschedulable. It outlasts the scheduler's backoff.
const UNSCHEDULABLE_MS: u64 = 15_000;
/// Maximum duration of a drill whose restore keeps running.
const DRILL_MS_MAX: u64 = 24 * 3600 * 1000;

/// The findings about single claims and images, of which a member shows only so many.
const PART_CODES: [&str; 3] = ["RestoreFailed", "RestoreSkipped", "RestoreWaiting"];
const NAMED_PARTS_MAX: usize = 10;

/// The state of the drill's member at one moment.
pub struct Observation {
    findings: Vec<Finding>,
    node: Option<Node>,
    pods: Vec<Pod>,
}

impl Observation {
    /// Adds the Node of this name and all pods to a member's findings.
    pub async fn read(findings: Vec<Finding>, client: &Client, node: &str) -> anyhow::Result<Self> {
        Ok(Self {
            findings,
            node: client.all::<Node>().get_opt(node).await?,
            pods: client.all::<Pod>().list(&Selector::all()).await?,
        })
    }

    fn find(&self, code: &str) -> Option<&Finding> {
        self.findings.iter().find(|finding| finding.code == code)
    }

    /// Returns the progress of the restore, while it runs.
    pub fn restoring(&self) -> Option<&str> {
        self.find("RestoreRunning").map(|finding| finding.message.as_str())
    }

    fn is_restored(&self) -> bool {
        let mut ends = ["RestoreFinished", "RestoreFailed", "RestoreWaiting"].iter();
        self.restoring().is_none() && ends.any(|code| self.find(code).is_some())
    }

    /// Returns whether the node takes pods. Otherwise it is no excuse that one is unschedulable.
    fn is_node_usable(&self) -> bool {
        let spec = self.node.as_ref().and_then(|node| node.spec.as_ref());
        let mut taints = spec.iter().flat_map(|spec| spec.taints.iter().flatten());
        spec.is_some() && !taints.any(|taint| taint.key.starts_with("node.kubernetes.io/"))
    }
}

/// The state of one subject.
struct Verdict {
    outcome: Outcome,
    /// False if the outcome may yet improve.
    is_settled: bool,
    ready_pods: usize,
    has_unschedulable: bool,
}

impl Verdict {
    fn new(outcome: Outcome, is_settled: bool) -> Self {
        Self {
            outcome,
            is_settled,
            ready_pods: 0,
            has_unschedulable: false,
        }
    }
}

/// A running drill.
pub struct Progress<'a> {
    plan: &'a Plan,
    started_ms: u64,
    timeout_ms: u64,
    /// One for each item of the plan.
    outcomes: Vec<Outcome>,
    /// The most pods that were ready at a time, and the last time that this grew or the restore ran.
    ready_pods_max: usize,
    moved_ms: u64,
    settled_since_ms: Option<u64>,
    is_restored: bool,
}

fn unschedulable(pod: &Pod) -> Option<&str> {
    let scheduled = condition(pod, "PodScheduled").filter(|it| it.reason.as_deref() == Some("Unschedulable"));
    scheduled.filter(|_| node_of(pod).is_none())?.message.as_deref()
}

/// Describes what keeps a pod from being ready.
fn trouble(pod: &Pod) -> String {
    let statuses = pod
        .status
        .iter()
        .flat_map(|it| [&it.init_container_statuses, &it.container_statuses]);
    let mut containers = statuses.flatten().flatten().filter(|container| !container.ready);
    let of_container = containers.find_map(|container| {
        let (name, state) = (&container.name, container.state.as_ref()?);
        let last = container.last_state.as_ref().and_then(|last| last.terminated.as_ref());
        match (state.terminated.as_ref().or(last), &state.waiting) {
            (Some(ended), _) => Some(format!("container {name} exited with {}", ended.exit_code)),
            (None, Some(waiting)) => waiting.message.clone().or_else(|| waiting.reason.clone()),
            (None, None) => Some(format!("container {name} does not pass its probes")),
        }
    });
    let cause = unschedulable(pod).map(str::to_owned).or(of_container);
    let name = pod.metadata.name.as_deref().unwrap_or_default();
    format!("pod {name}: {}", cause.as_deref().unwrap_or("it has not started"))
}

impl<'a> Progress<'a> {
    /// The drill gives up after `timeout` in which neither the restore ran nor a further pod became ready.
    pub fn new(plan: &'a Plan, started_ms: u64, timeout: Duration) -> Self {
        let unseen = || Outcome::Failed {
            detail: "the member's API did not become ready".to_owned(),
        };
        Self {
            plan,
            started_ms,
            timeout_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
            outcomes: Vec::from_iter(plan.items.iter().map(|item| item.known.clone().unwrap_or_else(unseen))),
            ready_pods_max: 0,
            moved_ms: started_ms,
            settled_since_ms: None,
            is_restored: false,
        }
    }

    /// Returns whether a pod is ready in this drill. Its status may still be the one that the point holds.
    fn runs(&self, pod: &Pod) -> bool {
        let containers = pod.status.iter().flat_map(|it| it.container_statuses.iter().flatten());
        let mut starts = containers.filter_map(|it| it.state.as_ref()?.running.as_ref()?.started_at.as_ref());
        let is_new = starts.any(|at| u64::try_from(at.0.as_second()).is_ok_and(|at| at >= self.started_ms / 1000));
        is_new && is_ready(pod)
    }

    fn judge_workload(&self, wanted: usize, pods: &[&Pod], seen: &Observation, after_ms: u64) -> Verdict {
        let ready = pods.iter().filter(|pod| self.runs(pod)).count();
        let is_excused = seen.is_restored() && seen.is_node_usable() && ready < wanted;
        let misfit = pods.iter().find_map(|pod| unschedulable(pod)).filter(|_| is_excused);
        let waiting = pods.iter().find(|pod| !self.runs(pod) && unschedulable(pod).is_none());
        let count = format!("{} of {wanted} pods", ready.min(wanted));
        let outcome = match misfit {
            None if ready >= wanted => Outcome::Ready {
                after_ms,
                detail: count,
            },
            None => {
                let cause = waiting.or_else(|| pods.iter().find(|pod| !self.runs(pod)));
                let cause = cause.map_or_else(|| "no further pod was created".to_owned(), |pod| trouble(pod));
                let detail = format!("{count}; {cause}");
                Outcome::Failed { detail }
            }
            Some(reason) => {
                let detail = format!("{count}; the rest need other machines ({reason})");
                match ready > 0 && waiting.is_none() {
                    true => Outcome::Ready { after_ms, detail },
                    false => Outcome::NotProvable { detail },
                }
            }
        };
        Verdict {
            outcome,
            is_settled: ready >= wanted || (misfit.is_some() && waiting.is_none()),
            ready_pods: ready.min(wanted),
            has_unschedulable: misfit.is_some(),
        }
    }

    fn judge_part(item: &Expected, seen: &Observation, after_ms: u64) -> Verdict {
        let kinds: &[&str] = if item.subject.kind == CLAIM {
            &["claim", "volume"]
        } else {
            &["image"]
        };
        let subjects = Vec::from_iter(kinds.iter().map(|kind| format!("{kind}/{}", item.subject.name)));
        let about = |codes: &[&str]| {
            let mut findings = seen.findings.iter();
            let found = findings.find(|it| codes.contains(&&*it.code) && subjects.contains(&it.subject));
            found.map(|finding| finding.message.clone())
        };
        let failure = about(&["RestoreFailed", "RestoreSkipped", "VolumeLost"]);
        let named = seen
            .findings
            .iter()
            .filter(|it| PART_CODES.contains(&&*it.code))
            .count();
        let unfinished = (!seen.is_restored()).then(|| "the restore did not finish".to_owned());
        match (about(&["RestoreWaiting"]), failure.or(unfinished)) {
            (Some(detail), _) => Verdict::new(Outcome::NotProvable { detail }, seen.is_node_usable()),
            (None, Some(detail)) => Verdict::new(Outcome::Failed { detail }, false),
            (None, None) if named >= NAMED_PARTS_MAX => {
                let detail = format!("at least {named} other parts were not restored, and this may be one more");
                Verdict::new(Outcome::NotProvable { detail }, true)
            }
            (None, None) => {
                let detail = foundation::human::bytes(item.bytes.unwrap_or(0));
                Verdict::new(Outcome::Ready { after_ms, detail }, true)
            }
        }
    }

    /// Takes the member's state, or `None` if it did not answer. Returns true once the drill is over.
    pub fn update(&mut self, seen: Option<&Observation>, now_ms: u64) -> bool {
        let steady_ms = seen.and_then(|seen| self.compare(seen, now_ms));
        self.settled_since_ms = steady_ms.and(self.settled_since_ms.or(Some(now_ms)));
        match steady_ms.zip(self.settled_since_ms) {
            _ if now_ms.saturating_sub(self.started_ms) >= DRILL_MS_MAX => true,
            Some((steady_ms, since_ms)) => now_ms.saturating_sub(since_ms) >= steady_ms,
            None => now_ms.saturating_sub(self.moved_ms) >= self.timeout_ms,
        }
    }

    /// Updates the outcomes. If all are settled, returns the time for which they must stay so.
    fn compare(&mut self, seen: &Observation, now_ms: u64) -> Option<u64> {
        let after_ms = now_ms.saturating_sub(self.started_ms);
        let mut workloads = BTreeMap::<Subject, Vec<&Pod>>::new();
        let is_here = |pod: &&Pod| node_of(pod).is_none_or(|node| node == self.plan.member);
        let live = seen.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        for pod in live.filter(is_here) {
            if let Some(subject) = Subject::of(pod) {
                workloads.entry(subject).or_default().push(pod);
            }
        }
        let verdicts = Vec::from_iter(self.plan.items.iter().map(|item| match &item.known {
            Some(known) => Verdict::new(known.clone(), true),
            None if item.subject.is_workload() => {
                let pods = workloads.get(&item.subject).map_or(&[][..], Vec::as_slice);
                self.judge_workload(item.pods, pods, seen, after_ms)
            }
            None => Self::judge_part(item, seen, after_ms),
        }));
        let ready_pods = verdicts.iter().map(|verdict| verdict.ready_pods).sum();
        if ready_pods > self.ready_pods_max || seen.restoring().is_some() {
            self.moved_ms = now_ms;
        }
        self.ready_pods_max = self.ready_pods_max.max(ready_pods);
        self.is_restored = seen.is_restored();
        let is_settled = self.is_restored && verdicts.iter().all(|verdict| verdict.is_settled);
        let has_unschedulable = verdicts.iter().any(|verdict| verdict.has_unschedulable);
        for (kept, mut verdict) in self.outcomes.iter_mut().zip(verdicts) {
            if let (Outcome::Ready { after_ms: since, .. }, Outcome::Ready { after_ms, .. }) =
                (&kept, &mut verdict.outcome)
            {
                *after_ms = *since;
            }
            *kept = verdict.outcome;
        }
        is_settled.then_some(if has_unschedulable { UNSCHEDULABLE_MS } else { STEADY_MS })
    }

    /// Returns a line of progress.
    pub fn line(&self) -> String {
        let is_ready = |outcome: &&Outcome| matches!(outcome, Outcome::Ready { .. });
        let expected = self.plan.items.iter().filter(|item| item.known.is_none()).count();
        format!("{} of {expected} ready", self.outcomes.iter().filter(is_ready).count())
    }

    /// Returns the result so far.
    pub fn report(&self) -> Report {
        let items = self.plan.items.iter().zip(&self.outcomes).map(|(item, outcome)| Item {
            subject: item.subject.clone(),
            outcome: outcome.clone(),
        });
        let mut report = Report::new(self.plan, self.started_ms, items.collect());
        if !self.is_restored {
            report.record.fail("the restore did not finish");
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{plan, pod};

    const START_MS: u64 = 60_000;
    const TIMEOUT: Duration = Duration::from_secs(100);

    fn web(started: &str) -> Value {
        let mut pod = pod("StatefulSet", "web", json!({}));
        let state = json!({"running": {"startedAt": format!("1970-01-01T00:{started}Z")}});
        pod["status"]["containerStatuses"] = json!([{"name": "a", "ready": true, "state": state}]);
        pod
    }

    fn pending() -> Value {
        let mut pod = pod("StatefulSet", "web", json!({"nodeName": null}));
        let scheduled =
            json!({"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": "full"});
        pod["status"] = json!({"conditions": [scheduled]});
        pod
    }

    fn seen(code: &'static str, pods: &[Value], taints: &Value) -> Observation {
        Observation {
            findings: vec![Finding::notice(code, "text", "").about("claim", "shop/data")],
            node: serde_json::from_value(json!({"spec": {"taints": taints}})).unwrap(),
            pods: serde_json::from_value(json!(pods)).unwrap(),
        }
    }

    /// Shows the same state each second. Returns the seconds until the end, and the workload's and the claim's result.
    fn run(replicas: usize, seen: Option<&Observation>) -> (u64, String) {
        let plan = plan(&vec![web("00:01"); replicas]);
        let mut progress = Progress::new(&plan, START_MS, TIMEOUT);
        let seconds = (0..1000).find(|second| progress.update(seen, START_MS + second * 1000));
        let items = serde_json::to_value(progress.report()).unwrap()["items"].clone();
        let results = [0, 1].map(|at| items[at]["result"].as_str().unwrap().to_owned());
        (seconds.unwrap_or(u64::MAX), results.join(" "))
    }

    #[test]
    fn only_pods_that_the_drill_started_count() {
        let finished = |pod| run(1, Some(&seen("RestoreFinished", &[pod], &json!([]))));
        assert_eq!(finished(web("01:00")), (5, "Ready Ready".to_owned()));
        assert_eq!(finished(web("00:01")), (100, "Failed Ready".to_owned()));
        assert_eq!(run(1, None), (100, "Failed Failed".to_owned()));
    }

    #[test]
    fn running_restore_is_awaited_and_a_failed_one_fails_its_claim() {
        let with = |code| run(1, Some(&seen(code, &[web("01:00")], &json!([]))));
        assert_eq!(with("RestoreRunning").0, u64::MAX);
        assert_eq!(with("RestoreFailed"), (100, "Ready Failed".to_owned()));
        assert_eq!(with("RestoreWaiting"), (5, "Ready NotProvable".to_owned()));
    }

    #[test]
    fn unschedulable_pod_is_excused_only_on_a_usable_node() {
        let with = |pods: &[Value], taints| run(2, Some(&seen("RestoreFinished", pods, &taints)));
        assert_eq!(
            with(&[web("01:00"), pending()], json!([])),
            (15, "Ready Ready".to_owned())
        );
        assert_eq!(with(&[pending()], json!([])), (15, "NotProvable Ready".to_owned()));
        let broken = json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]);
        assert_eq!(with(&[pending()], broken), (100, "Failed Ready".to_owned()));
    }

    #[test]
    fn pod_that_crashes_again_and_again_fails() {
        let plan = plan(&[web("00:01")]);
        let mut progress = Progress::new(&plan, START_MS, TIMEOUT);
        let states = [vec![web("01:00")], Vec::new()].map(|pods| seen("RestoreFinished", &pods, &json!([])));
        let mut second = 0;
        while !progress.update(Some(&states[second % 2]), START_MS + second as u64 * 1000) {
            second += 1;
        }
        assert!(matches!(progress.outcomes[0], Outcome::Failed { .. }));
    }
}
