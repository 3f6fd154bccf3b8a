//! Property test of rollouts in random interleavings: `maxSurge` and `maxUnavailable` always hold, and the rollout
//! completes.

use std::collections::BTreeMap;

use engenho_controller_runtime::times;
use k8s_openapi::api::core::v1::Pod;
use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::pods::{self, samples::pod};
use crate::replicas::{Step, min_ready_s, status, step, victims};

/// One step of a random history.
#[derive(Debug, Clone, Copy)]
enum Act {
    Deployment,
    ReplicaSet(usize),
    /// A Pod becomes ready.
    Ready(usize),
    /// A user changes the template.
    Change,
    Seconds(u64),
}

fn acts() -> impl Strategy<Value = Vec<Act>> {
    let act = prop_oneof![
        6 => Just(Act::Deployment),
        6 => (0..8usize).prop_map(Act::ReplicaSet),
        8 => (0..64usize).prop_map(Act::Ready),
        1 => Just(Act::Change),
        2 => (1..8u64).prop_map(Act::Seconds),
    ];
    proptest::collection::vec(act, 0..160)
}

struct World {
    deployment: Deployment,
    sets: BTreeMap<String, ReplicaSet>,
    /// Active Pods by the uid of their ReplicaSet.
    pods: BTreeMap<String, Vec<Arc<Pod>>>,
    now_s: u64,
    made: usize,
    templates: usize,
}

impl World {
    fn new(wanted: i32, surge: i32, unavailable: i32, min_ready_s: i32) -> Self {
        let labels = json!({"app": "web"});
        let deployment = json!({
            "metadata": {"name": "web", "namespace": "ns", "uid": "d", "generation": 1},
            "spec": {
                "replicas": wanted, "selector": {"matchLabels": labels}, "minReadySeconds": min_ready_s,
                "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "0"}]}},
                "strategy": {"type": "RollingUpdate",
                    "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}},
                "progressDeadlineSeconds": 600, "revisionHistoryLimit": 1,
            },
        });
        Self {
            deployment: serde_json::from_value(deployment).unwrap(),
            sets: BTreeMap::new(),
            pods: BTreeMap::new(),
            now_s: 1,
            made: 0,
            templates: 0,
        }
    }

    fn act(&mut self, act: Act) {
        match act {
            Act::Deployment => self.roll(),
            Act::ReplicaSet(which) => {
                if !self.sets.is_empty() {
                    let name = self.sets.keys().nth(which % self.sets.len()).unwrap().clone();
                    self.keep(&name);
                }
            }
            Act::Ready(which) => {
                let now_s = self.now_s;
                let unready = self.pods.values_mut().flatten().filter(|pod| !pods::is_ready(pod));
                let mut unready: Vec<_> = unready.collect();
                let count = unready.len();
                if count > 0 {
                    let pod = &mut unready[which % count];
                    let name = pod.metadata.name.clone().unwrap();
                    **pod = Arc::new(ready(&name, which, now_s));
                }
            }
            Act::Change => {
                self.templates += 1;
                let spec = &mut self.deployment.spec;
                spec.template.spec.as_mut().unwrap().containers[0].name = self.templates.to_string();
                *self.deployment.metadata.generation.as_mut().unwrap() += 1;
            }
            Act::Seconds(seconds) => self.now_s += seconds,
        }
    }

    /// Runs one Deployment reconcile.
    fn roll(&mut self) {
        let plan = plan(View {
            deployment: &self.deployment,
            sets: self.sets.values().cloned().map(Arc::new).collect(),
            has_pods: &|_| false,
            features: Features::V1_34,
            now_unix_ms: self.now_s * 1000,
        });
        for write in plan.writes {
            match write {
                Write::Create(mut set) => {
                    let name = set.metadata.name.clone().unwrap();
                    set.metadata.uid = Some(name.clone());
                    set.metadata.generation = Some(1);
                    set.metadata.creation_timestamp = Some(times::typed(self.now_s * 1000));
                    assert!(self.sets.insert(name, set).is_none());
                }
                Write::Replace { set, .. } => {
                    let mut set = ReplicaSet::clone(&set);
                    *set.metadata.generation.as_mut().unwrap() += 1;
                    self.sets.insert(set.metadata.name.clone().unwrap(), set);
                }
                Write::Delete(set) => {
                    let name = set.metadata.name.as_ref().unwrap();
                    assert!(self.pods.remove(name).is_none_or(|pods| pods.is_empty()));
                    self.sets.remove(name);
                }
            }
        }
        self.deployment = plan.deployment.unwrap_or_else(|| self.deployment.clone());
    }

    /// Runs one ReplicaSet reconcile.
    fn keep(&mut self, name: &str) {
        let now_ms = self.now_s * 1000;
        let mut neighbours = BTreeMap::new();
        for pod in self.pods.values().flatten() {
            *neighbours.entry(pods::node(pod).to_owned()).or_default() += 1;
        }
        let set = self.sets.get_mut(name).unwrap();
        let pods = self.pods.entry(name.to_owned()).or_default();
        match step(set, pods.len()) {
            Step::Idle => {}
            Step::Create(count) => {
                for _ in 0..count {
                    self.made += 1;
                    pods.push(Arc::new(pod(&format!("p{}", self.made), "", "Pending", None)));
                }
            }
            Step::Delete(count) => drop(victims(pods, count, &neighbours, min_ready_s(set), now_ms)),
        }
        set.status = Some(status(set, &crate::replicas::summarize(pods), None, now_ms));
    }

    fn there(&self) -> i32 {
        i32::try_from(self.pods.values().flatten().count()).unwrap()
    }

    fn available(&self) -> i32 {
        let min_ready_s = self.deployment.spec.min_ready_seconds.unwrap_or(0);
        let now_ms = self.now_s * 1000;
        let available = self
            .pods
            .values()
            .flatten()
            .filter(|pod| pods::is_available(pod, min_ready_s, now_ms));
        i32::try_from(available.count()).unwrap()
    }

    /// Runs all actors in turn, long enough for the rollout to complete.
    fn rest(&mut self) {
        for _ in 0..200 {
            self.act(Act::Deployment);
            (0..self.sets.len()).for_each(|set| self.act(Act::ReplicaSet(set)));
            self.act(Act::Ready(0));
            self.act(Act::Seconds(5));
        }
    }
}

/// Builds a Pod that has just become ready.
fn ready(name: &str, node: usize, now_s: u64) -> Pod {
    pod(name, &format!("n{}", node % 3), "Running", Some(now_s))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn a_rollout_keeps_its_limits(
        acts in acts(),
        wanted in 1..9i32,
        surge in 0..4i32,
        unavailable in 0..4i32,
        min_ready_s in prop_oneof![Just(0), Just(12)],
    ) {
        let mut world = World::new(wanted, surge, unavailable, min_ready_s);
        world.rest();
        let sizes = Sizes::new(&world.deployment);
        prop_assert_eq!((world.there(), world.available()), (wanted, wanted));
        world.act(Act::Change);
        for act in acts {
            world.act(act);
            prop_assert!(world.there() <= sizes.max(), "{} Pods after {act:?}", world.there());
            prop_assert!(world.available() >= sizes.min_available(), "{} available after {act:?}", world.available());
        }
        world.rest();
        let newest = world.sets.values().find(|set| is_same(set, &world.deployment.spec.template));
        let name = newest.unwrap().metadata.name.as_ref().unwrap();
        prop_assert_eq!(i32::try_from(world.pods[name].len()).unwrap(), wanted);
        prop_assert_eq!((world.there(), world.available()), (wanted, wanted));
        prop_assert!(world.sets.len() <= 2, "old revisions are forgotten");
        let before = world.deployment.clone();
        world.roll();
        prop_assert_eq!(before, world.deployment, "a rollout that is over changes nothing");
    }
}
