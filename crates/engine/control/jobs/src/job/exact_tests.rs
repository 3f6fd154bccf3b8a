//! Property tests of exactly-once Pod counting, with concurrent Pod changes and crashes between any two writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_controller_runtime::times;
use engenho_features::Features;
use k8s_openapi::api::batch::v1::{Job, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::plan::{self, Step};
use super::state::{self, JobState, View};
use super::status::settle;
use super::template;
use crate::pods;

/// The way in which a Pod must be counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    Succeeded,
    Failed,
    /// Deleted by the controller, so not counted.
    ScaleDown,
}

#[derive(Debug, Clone)]
enum Event {
    Run(usize),
    Succeed(usize),
    Fail(usize),
    Delete(usize),
    Suspend(bool),
    Pass(u64),
}

#[derive(Debug, Clone)]
enum Op {
    Happen(Event),
    /// A reconcile round with an optional concurrent event, and a crash after this many writes.
    Look(Option<Event>, u32),
}

/// Simulated store with one Job and its Pods.
struct World {
    job: Job,
    pods: BTreeMap<String, Arc<Pod>>,
    now: u64,
    revision: u64,
    fates: BTreeMap<String, Fate>,
}

impl World {
    fn new(spec: Value) -> Self {
        let job = json!({
            "metadata": {"name": "j", "namespace": "ns", "uid": "job", "resourceVersion": "0"},
            "spec": spec,
        });
        Self {
            job: serde_json::from_value(job).unwrap(),
            pods: BTreeMap::new(),
            now: 1_000_000_000,
            revision: 0,
            fates: BTreeMap::new(),
        }
    }

    fn next_revision(&mut self) -> Option<String> {
        self.revision += 1;
        Some(self.revision.to_string())
    }

    /// Modifies a Pod, and removes it if it is terminating, terminal and without the finalizer.
    fn change(&mut self, name: &str, change: impl FnOnce(&mut Pod)) {
        let revision = self.next_revision();
        let Some(pod) = self.pods.get_mut(name) else { return };
        let pod = Arc::make_mut(pod);
        change(pod);
        pod.metadata.resource_version = revision;
        if pods::is_deleted(pod) && pods::is_terminal(pod) && !pods::is_tracked(pod) {
            self.pods.remove(name);
        }
    }

    fn happen(&mut self, event: &Event) {
        let now = self.now;
        let name = |at: usize| {
            self.pods
                .keys()
                .nth(at % self.pods.len().max(1))
                .cloned()
                .unwrap_or_default()
        };
        let phase = |pod: &mut Pod, phase: &str| {
            if !pods::is_terminal(pod) {
                pod.status.get_or_insert_default().phase = Some(phase.to_owned());
            }
        };
        match event {
            Event::Run(at) => self.change(&name(*at), |pod| phase(pod, "Running")),
            Event::Succeed(at) => self.change(&name(*at), |pod| phase(pod, "Succeeded")),
            Event::Fail(at) => self.change(&name(*at), |pod| phase(pod, "Failed")),
            Event::Delete(at) => self.change(&name(*at), |pod| {
                pod.metadata.deletion_timestamp = Some(times::typed(now))
            }),
            Event::Suspend(is_suspended) => {
                self.job.spec.as_mut().unwrap().suspend = Some(*is_suspended);
                self.job.metadata.resource_version = self.next_revision();
            }
            Event::Pass(seconds) => self.now += seconds * 1000,
        }
    }

    /// Removes a Pod's finalizer if the Pod is unchanged since it was read.
    fn release(&mut self, seen: &Pod) -> bool {
        let is_same = self
            .pods
            .get(pods::name(seen))
            .is_none_or(|pod| pod.metadata.resource_version == seen.metadata.resource_version);
        if is_same {
            self.change(pods::name(seen), |pod| pod.metadata.finalizers = None);
        }
        is_same
    }

    fn write(&mut self, status: JobStatus) {
        let named = status.uncounted_terminated_pods.clone().unwrap_or_default();
        for (uids, fate) in [(named.succeeded, Fate::Succeeded), (named.failed, Fate::Failed)] {
            for uid in uids.into_iter().flatten() {
                let before = self.fates.insert(uid.clone(), fate);
                assert!(
                    before.is_none_or(|before| before == fate),
                    "{uid} was {before:?} and is {fate:?}"
                );
            }
        }
        self.job.status = Some(status);
        self.job.metadata.resource_version = self.next_revision();
    }

    /// Runs one round with at most `writes` writes. Returns `false` if there was nothing to do.
    fn look(&mut self, meanwhile: Option<&Event>, mut writes: u32) -> bool {
        let (job, seen): (Job, Vec<Arc<Pod>>) = (self.job.clone(), self.pods.values().cloned().collect());
        if state::is_finished(&job) {
            return false;
        }
        let tally = JobState::of(View {
            job: &job,
            pods: &seen,
            deleted_failures: &[],
            now: self.now,
        });
        let step = plan::step(&tally);
        let status_plan = settle(&tally, Features::V1_34);
        if let Some(event) = meanwhile {
            self.happen(event);
        }
        let mut may_write = || {
            writes = writes.saturating_sub(1);
            writes > 0
        };
        match step {
            Step::Create(new) => {
                for new in new {
                    if !may_write() {
                        return true;
                    }
                    let mut pod = template::pod(&job, &new);
                    let name = format!("pod-{:04}", self.revision);
                    pod.metadata.resource_version = self.next_revision();
                    pod.metadata.uid = Some(name.clone());
                    pod.metadata.name = Some(name.clone());
                    self.pods.insert(name, Arc::new(pod));
                }
                return true;
            }
            Step::ScaleDown(surplus) => {
                for pod in surplus {
                    if !may_write() {
                        return true;
                    }
                    if self.release(&pod) {
                        self.fates.insert(pods::uid(&pod).to_owned(), Fate::ScaleDown);
                        if may_write() {
                            self.delete(&pod);
                        }
                    }
                }
                return true;
            }
            Step::None | Step::Wait(_) => {}
        }
        if status_plan.is_nothing() {
            return false;
        }
        if let Some(status) = status_plan.status {
            if !may_write() || job.metadata.resource_version != self.job.metadata.resource_version {
                return true;
            }
            self.write(status);
        }
        let mut kept = Vec::new();
        for pod in status_plan.release {
            if !may_write() {
                return true;
            }
            if !self.release(&pod) {
                kept.push(pods::uid(&pod).to_owned());
            }
        }
        for pod in status_plan
            .end
            .iter()
            .filter(|pod| !kept.iter().any(|kept| kept == pods::uid(pod)))
        {
            if !may_write() {
                return true;
            }
            self.delete(pod);
        }
        true
    }

    fn delete(&mut self, pod: &Pod) {
        let now = self.now;
        self.change(pods::name(pod), |pod| {
            pod.metadata.deletion_timestamp = Some(times::typed(now))
        });
    }

    /// Runs the Job to its end, with all remaining Pods succeeding.
    fn finish(&mut self) {
        self.happen(&Event::Suspend(false));
        for _ in 0..400 {
            if state::is_finished(&self.job) {
                return;
            }
            while self.look(None, u32::MAX) {}
            for at in 0..self.pods.len() {
                self.happen(&Event::Succeed(at));
            }
            self.happen(&Event::Pass(600));
        }
        panic!("the Job never ends: {:?}", self.job.status);
    }

    fn fated(&self, fate: Fate) -> i32 {
        state::count(self.fates.values().filter(|known| **known == fate).count())
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => (0..8_usize).prop_map(Event::Run),
        4 => (0..8_usize).prop_map(Event::Succeed),
        3 => (0..8_usize).prop_map(Event::Fail),
        2 => (0..8_usize).prop_map(Event::Delete),
        1 => any::<bool>().prop_map(Event::Suspend),
        2 => (1..400_u64).prop_map(Event::Pass),
    ]
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        event().prop_map(Op::Happen),
        (proptest::option::of(event()), prop_oneof![1..5_u32, Just(u32::MAX)])
            .prop_map(|(event, writes)| Op::Look(event, writes)),
    ]
}

fn run(spec: Value, ops: &[Op]) -> World {
    let mut world = World::new(spec);
    for op in ops {
        match op {
            Op::Happen(event) => world.happen(event),
            Op::Look(meanwhile, writes) => drop(world.look(meanwhile.as_ref(), *writes)),
        }
    }
    world.finish();
    world
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn each_pod_counts_once(
        ops in prop::collection::vec(op(), 0..60),
        completions in 1..6_i32,
        parallelism in 1..5_i32,
        limit in prop_oneof![Just(1_000), 0..4_i32],
        replacement in prop_oneof![Just("Failed"), Just("TerminatingOrFailed")],
    ) {
        let world = run(json!({
            "completions": completions, "parallelism": parallelism, "backoffLimit": limit,
            "podReplacementPolicy": replacement, "template": {"spec": {"containers": []}},
        }), &ops);
        let status = world.job.status.clone().unwrap();
        let (succeeded, failed) = (status.succeeded.unwrap_or(0), status.failed.unwrap_or(0));
        prop_assert_eq!((succeeded, failed), (world.fated(Fate::Succeeded), world.fated(Fate::Failed)));
        // No Pod was missed: none is still active or has the finalizer.
        prop_assert!(world.pods.values().all(|pod| !pods::is_tracked(pod) && !pods::is_active(pod)));
        let is_complete = state::condition(&status, "Complete").is_some();
        prop_assert!(if is_complete { succeeded >= completions } else { failed > limit }, "{:?}", status);
        // A terminating Pod can still succeed alongside its replacement.
        if is_complete && world.fated(Fate::ScaleDown) == 0 && replacement == "Failed" {
            prop_assert_eq!(succeeded, completions);
        }
    }

    #[test]
    fn each_index_counts_once(
        ops in prop::collection::vec(op(), 0..60),
        completions in 1..6_i32,
        parallelism in 1..5_i32,
        limit in proptest::option::of(0..3_i32),
    ) {
        let world = run(json!({
            "completionMode": "Indexed", "completions": completions, "parallelism": parallelism, "backoffLimit": 1_000,
            "backoffLimitPerIndex": limit, "template": {"spec": {"containers": []}},
        }), &ops);
        let status = world.job.status.clone().unwrap();
        prop_assert_eq!(status.failed.unwrap_or(0), world.fated(Fate::Failed));
        prop_assert!(world.pods.values().all(|pod| !pods::is_tracked(pod) && !pods::is_active(pod)));
        let of = |text: Option<&String>| super::indexes::Indexes::parse(text.map_or("", String::as_str), completions);
        let (done, lost) = (of(status.completed_indexes.as_ref()), of(status.failed_indexes.as_ref()));
        prop_assert_eq!(status.succeeded.unwrap_or(0), done.count());
        prop_assert_eq!((done.with(&lost).count(), done.shared(&lost)), (completions, 0));
        prop_assert_eq!(state::condition(&status, "Complete").is_some(), lost.is_empty());
    }
}
