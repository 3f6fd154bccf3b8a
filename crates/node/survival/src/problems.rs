//! The present problems of workloads. Each is one finding about the workload, however many of its pods have it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use foundation::finding::Finding;
use serde::{Deserialize, Serialize};

use crate::machine::{Machine, Presence};
use crate::pod::{Owner, PodFacts};
use crate::state::{Failure, State};
use crate::symptom::{Fault, Symptom};
use crate::title;

/// Time for a provisioner to bind a claim, and for a load balancer to get an address.
const PENDING_GRACE_MS: i64 = 15_000;

/// A finding about an object of a namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The problem and its remedy.
    #[serde(flatten)]
    pub finding: Finding,
    /// The object's namespace.
    pub namespace: String,
    /// One pod that has the problem.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pod: Option<String>,
    /// That pod's failing container.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub container: Option<String>,
}

/// What runs in a namespace. Pods that have ended or are terminating do not count.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceRow {
    /// The namespace.
    pub name: String,
    /// Number of controllers with pods, and of pods without one.
    pub workloads: usize,
    /// Number of pods.
    pub pods: usize,
    /// Number of ready pods.
    pub ready_pods: usize,
    /// The dead or removed machines to which pods are bound, including terminating ones.
    pub down_nodes: BTreeSet<String>,
}

/// The state of the workloads that a caller may see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Workloads {
    /// False if the caller may see only some namespaces.
    pub all_namespaces: bool,
    /// The namespaces that have pods or problems.
    pub namespaces: Vec<NamespaceRow>,
    /// The `down_nodes` of all those namespaces.
    pub down_nodes: BTreeSet<String>,
    /// The problems, the worst first.
    pub problems: Vec<Problem>,
    /// Number of further problems.
    pub omitted: usize,
}

impl Workloads {
    /// Removes the other namespaces.
    pub fn restrict(&mut self, is_visible: impl Fn(&str) -> bool) {
        self.all_namespaces = false;
        self.namespaces.retain(|row| is_visible(&row.name));
        self.down_nodes = down_nodes(&self.namespaces);
        self.problems.retain(|problem| is_visible(&problem.namespace));
    }

    /// Keeps the first problems, and counts the rest.
    pub fn truncate(&mut self, count_max: usize) {
        self.omitted += self.problems.len().saturating_sub(count_max);
        self.problems.truncate(count_max);
    }

    /// Returns the first problems, and one finding for all others. Those include the ones that only `all` has.
    pub fn findings(&self, all: &Self, count_max: usize) -> Vec<Finding> {
        let mut findings = Vec::from_iter(self.problems.iter().take(count_max).map(|it| it.finding.clone()));
        let urgent = all.problems.iter().filter(|it| it.finding.needs_person()).count() + all.omitted;
        let rest = urgent.saturating_sub(findings.iter().filter(|it| it.needs_person()).count());
        if rest > 0 {
            let message = format!("workload problems that are not listed here: {rest}");
            let remedy = match self.all_namespaces {
                true => "see `engenho ui`",
                false => "ask someone who may list the pods of all namespaces",
            };
            findings.push(Finding::warning("MoreWorkloadProblems", message, remedy).about_cluster());
        }
        findings
    }
}

fn down_nodes(rows: &[NamespaceRow]) -> BTreeSet<String> {
    rows.iter().flat_map(|row| row.down_nodes.iter().cloned()).collect()
}

/// Tells which conditions hold now, and until when the answers stay valid.
struct Clock {
    now_ms: i64,
    next_ms: i64,
}

impl Clock {
    fn is_within(&mut self, span: &Range<i64>) -> bool {
        let changes = [span.start, span.end].into_iter().filter(|at| *at > self.now_ms);
        self.next_ms = changes.fold(self.next_ms, i64::min);
        span.contains(&self.now_ms)
    }

    fn has_waited(&mut self, since_ms: i64) -> bool {
        self.is_within(&(since_ms.saturating_add(PENDING_GRACE_MS)..i64::MAX))
    }
}

/// Returns the workloads' state, and the Unix time at which it changes even if no object does.
pub fn workloads(state: &State, machines: &[Machine], now_ms: i64) -> (Workloads, i64) {
    let mut clock = Clock {
        now_ms,
        next_ms: i64::MAX,
    };
    let dead = machines.iter().filter(|machine| machine.presence == Presence::Dead);
    let dead = BTreeSet::from_iter(dead.map(|machine| machine.name.as_str()));
    let mut problems = of_pods(state, &dead, &mut clock);
    problems.extend(of_controllers(state, &problems));
    problems.extend(of_stateful_sets(state, &mut clock));
    problems.extend(of_claims(state, &mut clock));
    for (key, service) in &state.load_balancers {
        if !service.has_address && clock.has_waited(service.created_ms) {
            let message = format!("service {key} has no load balancer address");
            let finding = Finding::warning("NoLoadBalancerAddress", message, describe("service", key));
            problems.push(problem(finding, &format!("service/{key}")));
        }
    }
    let problems = in_turns(problems);

    let mut rows = BTreeMap::<&str, (NamespaceRow, BTreeSet<&str>)>::new();
    for pod in state.pods.values().filter(|pod| !pod.has_ended) {
        let (row, workloads) = rows.entry(pod.namespace()).or_default();
        let node = pod.node.as_str();
        let is_down = dead.contains(node) || !node.is_empty() && !state.nodes.contains_key(node);
        row.down_nodes.extend(is_down.then(|| node.to_owned()));
        if pod.is_active() {
            row.pods += 1;
            row.ready_pods += usize::from(pod.is_ready && !is_down);
            workloads.insert(&pod.workload);
        }
    }
    for problem in &problems {
        rows.entry(&problem.namespace).or_default();
    }
    let rows = rows.into_iter().map(|(name, (row, workloads))| NamespaceRow {
        name: name.to_owned(),
        workloads: workloads.len(),
        ..row
    });
    let namespaces = Vec::from_iter(rows);
    let workloads = Workloads {
        all_namespaces: true,
        down_nodes: down_nodes(&namespaces),
        namespaces,
        problems,
        omitted: 0,
    };
    (workloads, clock.next_ms)
}

/// Sorts the worst first, and lets the namespaces take turns, so that one cannot push the others out of a short list.
fn in_turns(problems: Vec<Problem>) -> Vec<Problem> {
    let mut counts = BTreeMap::<String, usize>::new();
    let ranked = problems.into_iter().map(|problem| {
        let count = counts.entry(problem.namespace.clone()).or_default();
        *count += 1;
        (*count, problem)
    });
    let mut ranked = Vec::from_iter(ranked);
    ranked.sort_by_key(|(turn, problem)| (std::cmp::Reverse(problem.finding.severity), *turn));
    ranked.into_iter().map(|(_, problem)| problem).collect()
}

fn problem(mut finding: Finding, subject: &str) -> Problem {
    subject.clone_into(&mut finding.subject);
    Problem {
        finding,
        namespace: subject.split('/').nth(1).unwrap_or_default().to_owned(),
        pod: None,
        container: None,
    }
}

fn describe(kind: &str, key: &str) -> String {
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    format!("see `kubectl -n {namespace} describe {kind} {name}`")
}

fn in_brackets(detail: &str) -> String {
    match detail {
        "" => String::new(),
        detail => format!(" ({detail})"),
    }
}

fn of_pods(state: &State, dead: &BTreeSet<&str>, clock: &mut Clock) -> Vec<Problem> {
    let mut found = BTreeMap::<(&str, Fault), Vec<(&str, &PodFacts)>>::new();
    for (key, pod) in &state.pods {
        let fault = if !pod.has_ended && dead.contains(pod.node.as_str()) {
            // The others have been replaced, or belong to their machine.
            let is_missed = pod.owner != Owner::Machine && (!pod.is_terminating || pod.owner == Owner::StatefulSet);
            is_missed.then_some(Fault::OnDeadMachine)
        } else {
            let symptom = pod.symptom.as_ref().filter(|it| clock.is_within(&it.during_ms));
            symptom.map(|symptom| symptom.fault)
        };
        if let Some(fault) = fault {
            found.entry((&pod.workload, fault)).or_default().push((key, pod));
        }
    }
    let groups = found
        .iter()
        .filter_map(|((_, fault), pods)| Some((*fault, *pods.first()?, pods.len())));
    groups
        .map(|(fault, (key, pod), count)| of_pod(fault, key, pod, count))
        .collect()
}

fn of_pod(fault: Fault, key: &str, pod: &PodFacts, count: usize) -> Problem {
    let (namespace, name) = key.split_once('/').unwrap_or_default();
    let symptom: Option<&Symptom> = pod.symptom.as_deref().filter(|symptom| symptom.fault == fault);
    let container = symptom.and_then(|symptom| symptom.container.clone());
    let of = container.as_deref().unwrap_or_default();
    let detail = in_brackets(symptom.map_or("", |symptom| &symptom.detail));
    let who = match count {
        _ if pod.workload.starts_with("pod/") => title(&pod.workload),
        1 => format!("a pod of {}", title(&pod.workload)),
        _ => format!("each of {count} pods of {}", title(&pod.workload)),
    };
    let events = describe("pod", key);
    let finding = match fault {
        Fault::CrashLoop => Finding::warning(
            "CrashLoop",
            format!("{who} is in a crash loop of its container {of}{detail}"),
            format!("see `kubectl -n {namespace} logs {name} -c {of} --previous`"),
        ),
        Fault::ImagePull => Finding::warning(
            "ImagePullFailed",
            format!("{who} cannot pull the image of its container {of}{detail}"),
            "check the image's name and the pull secrets, or import it with `engenho image import`",
        ),
        Fault::NotStarted => Finding::warning(
            "ContainerNotStarted",
            format!("{who} cannot start its container {of}{detail}"),
            events,
        ),
        Fault::Unschedulable => Finding::warning(
            "Unschedulable",
            format!("{who} is unschedulable{detail}"),
            format!("see `engenho explain pod {key}`"),
        ),
        Fault::OnDeadMachine => Finding::warning(
            "PodOnDeadMachine",
            format!("{who} is on the dead machine {}", pod.node),
            format!("if it is not replaced, start {}, or expel it", pod.node),
        ),
        Fault::NotReady => Finding::warning(
            "PodNotReady",
            format!("{who} has not been ready for five minutes{detail}"),
            events,
        ),
        Fault::Failed => Finding::notice("PodFailed", format!("{who} has failed{detail}"), events),
    };
    Problem {
        pod: Some(name.to_owned()),
        container,
        ..problem(finding, &pod.workload)
    }
}

/// `of_pods` are the problems that say more than a stalled rollout does.
fn of_controllers(state: &State, of_pods: &[Problem]) -> Vec<Problem> {
    let explained = BTreeSet::from_iter(of_pods.iter().map(|problem| problem.finding.subject.as_str()));
    let mut latest_ms = BTreeMap::<&str, i64>::new();
    for (owner, controller) in state
        .controllers
        .values()
        .filter_map(|it| Some((it.owner.as_ref()?, it)))
    {
        let latest = latest_ms.entry(owner).or_default();
        *latest = controller.created_ms.max(*latest);
    }
    let mut problems = Vec::new();
    for (subject, controller) in &state.controllers {
        let Some((failure, detail)) = &controller.failure else {
            continue;
        };
        let (kind, key) = subject.split_once('/').unwrap_or_default();
        let owner = controller.owner.as_deref();
        let cron_job = owner.filter(|owner| owner.starts_with("cronjob/"));
        let message = |what: &str| format!("{kind} {key} {what}{}", in_brackets(detail));
        let remedy = describe(kind, key);
        let finding = match failure {
            // A Deployment repeats the condition of its ReplicaSet.
            _ if owner.is_some_and(|owner| owner.starts_with("deployment/")) => continue,
            Failure::RolloutStalled if explained.contains(subject.as_str()) => continue,
            Failure::JobFailed if cron_job.is_some_and(|owner| latest_ms[owner] > controller.created_ms) => continue,
            Failure::PodsNotCreated => Finding::warning("PodsNotCreated", message("cannot create pods"), remedy),
            Failure::RolloutStalled => Finding::warning("RolloutStalled", message("has a stalled rollout"), remedy),
            Failure::JobFailed => Finding::warning("JobFailed", message("has failed"), remedy),
        };
        problems.push(problem(finding, cron_job.unwrap_or(subject)));
    }
    problems
}

/// A StatefulSet has no condition for pods that are refused, as by a quota.
fn of_stateful_sets(state: &State, clock: &mut Clock) -> Vec<Problem> {
    let pods = state.pods.values().filter(|pod| pod.owner == Owner::StatefulSet);
    let with_pods = BTreeSet::from_iter(pods.map(|pod| &pod.workload));
    let mut problems = Vec::new();
    for (subject, controller) in &state.controllers {
        if let Some(key) = subject.strip_prefix("statefulset/")
            && controller.wants_pods
            && !with_pods.contains(subject)
            && clock.has_waited(controller.created_ms)
        {
            let message = format!("statefulset {key} has no pods");
            let finding = Finding::warning("PodsNotCreated", message, describe("statefulset", key));
            problems.push(problem(finding, subject));
        }
    }
    problems
}

fn of_claims(state: &State, clock: &mut Clock) -> Vec<Problem> {
    let storage = &state.cluster.storage;
    let mut problems = Vec::new();
    for (key, claim) in &storage.claims {
        let class = claim.class.as_ref().and_then(|name| storage.classes.get(name));
        let awaits_pod = claim.selected_node.is_empty() && class.is_some_and(|class| class.waits);
        let unbound_ms = state.unbound_claims.get(key).filter(|_| !awaits_pod);
        let finding = if claim.lost && !claim.leaving {
            let message = format!("claim {key} has lost its PersistentVolume");
            Finding::warning("ClaimLost", message, describe("pvc", key))
        } else if unbound_ms.is_some_and(|since_ms| clock.has_waited(*since_ms)) {
            let cause = match (&claim.class, class) {
                (Some(name), None) if !name.is_empty() => format!("the StorageClass {name} does not exist"),
                _ => String::new(),
            };
            let message = format!("claim {key} is pending{}", in_brackets(&cause));
            Finding::warning("ClaimPending", message, describe("pvc", key))
        } else {
            continue;
        };
        problems.push(problem(finding, &format!("claim/{key}")));
    }
    problems
}
