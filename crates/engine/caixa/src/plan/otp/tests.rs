use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;

use super::Strategy::*;
use super::{Child, Exit, Phase, Process, Restart, Rules, SlotState, State};

/// A supervisor as OTP's manual describes it. Its children start and stop at once.
struct Model {
    /// Each child, and whether it runs. A temporary child is removed when it ends.
    children: Vec<(Child, bool)>,
    restarts: Vec<u64>,
    log: Vec<String>,
}

impl Model {
    fn start(&mut self, range: std::ops::Range<usize>) {
        for (child, is_running) in &mut self.children[range] {
            *is_running = true;
            self.log.push(format!("start {}", child.name));
        }
    }

    fn terminate_from(&mut self, first: usize) {
        for at in (first..self.children.len()).rev() {
            if std::mem::take(&mut self.children[at].1) {
                self.log.push(format!("stop {}", self.children[at].0.name));
            }
            if self.children[at].0.restart == Restart::Temporary {
                self.children.remove(at);
            }
        }
    }

    fn exit(&mut self, rules: &Rules, name: &str, exit: Exit, now: u64) {
        let at = self.children.iter().position(|(child, _)| child.name == name).unwrap();
        self.children[at].1 = false;
        match (self.children[at].0.restart, exit) {
            (Restart::Temporary, _) => return drop(self.children.remove(at)),
            (Restart::Transient, Exit::Normal) => return,
            _ => self.restarts.push(now),
        }
        if self
            .restarts
            .iter()
            .filter(|then| now - **then <= rules.window_ms)
            .count()
            > rules.max_restarts
        {
            return self.terminate_from(0);
        }
        let first = match rules.strategy {
            OneForOne | SimpleOneForOne => return self.start(at..at + 1),
            OneForAll => 0,
            RestForOne => at,
        };
        self.terminate_from(first);
        self.start(first..self.children.len());
    }
}

#[derive(Default)]
struct Cluster {
    state: State,
    pods: BTreeMap<u64, (String, Process)>,
    log: Vec<String>,
}

impl Cluster {
    /// Reconciles until nothing changes. Each fault is a leader that dies before or after storing the state, or slow pods.
    fn settle(&mut self, rules: &Rules, run: Option<&str>, now: u64, faults: &[u8]) {
        for fault in faults.iter().copied().chain([9; 40]) {
            let mut next = self.state.clone();
            next.advance(
                rules,
                run,
                |slot| self.pods.get(&slot.start).map(|pod| pod.1.clone()).unwrap_or_default(),
                now,
            );
            if fault == 0 {
                continue;
            }
            self.state = serde_json::from_value(serde_json::json!(next)).unwrap();
            if fault == 1 {
                continue;
            }
            for (start, (name, pod)) in self.pods.iter_mut().filter(|(_, (_, pod))| pod.is_alive && fault != 2) {
                pod.is_ready = true;
                if !self.state.wanted().any(|slot| slot.start == *start) {
                    (pod.is_alive, pod.exit) = (false, Some((Exit::Failure, "was stopped".into())));
                    self.log.push(format!("stop {name}"));
                }
            }
            for slot in self
                .state
                .children
                .iter()
                .filter(|slot| slot.state == SlotState::Starting)
            {
                if !self.pods.contains_key(&slot.start) {
                    assert!(
                        self.pods
                            .values()
                            .all(|(name, pod)| pod.is_ready || *name == slot.caixa),
                        "an earlier child is not ready"
                    );
                    self.pods.insert(
                        slot.start,
                        (
                            slot.caixa.clone(),
                            Process {
                                is_alive: true,
                                ..Process::default()
                            },
                        ),
                    );
                    self.log.push(format!("start {}", slot.caixa));
                }
            }
        }
    }

    fn end(&mut self, pick: usize, exit: Exit) -> Option<String> {
        let mut alive: Vec<_> = self.pods.values_mut().filter(|(_, pod)| pod.is_alive).collect();
        let (name, pod) = alive.swap_remove(pick.checked_rem(alive.len())?);
        (pod.is_alive, pod.exit) = (false, Some((exit, String::new())));
        Some(name.clone())
    }

    fn actions(&mut self, rules: &Rules, run: Option<&str>) -> String {
        self.settle(rules, run, 0, &[]);
        std::mem::take(&mut self.log).join(", ")
    }
}

fn rules(strategy: super::Strategy, max_restarts: usize, restarts: &[Restart]) -> Rules {
    let child = |(name, restart): (char, &Restart)| Child {
        name: name.into(),
        restart: *restart,
        instances: 1,
        revision: Some("1".into()),
    };
    Rules {
        strategy,
        max_restarts,
        window_ms: 10,
        children: ('a'..).zip(restarts).map(child).collect(),
    }
}

proptest! {
    #[test]
    fn starts_and_stops_equal_those_of_otp_across_leader_changes(
        strategy in select(vec![OneForOne, OneForAll, RestForOne, SimpleOneForOne]),
        max_restarts in 0..5_usize,
        restarts in prop::collection::vec(select(vec![Restart::Permanent, Restart::Transient, Restart::Temporary]), 1..6),
        exits in prop::collection::vec((0..60_usize, select(vec![Exit::Normal, Exit::Failure]), 0..12_u64, prop::collection::vec(0..5_u8, 0..12)), 0..16),
    ) {
        let (rules, mut cluster, mut now) = (rules(strategy, max_restarts, &restarts), Cluster::default(), 0);
        let mut model = Model { children: rules.children.iter().map(|child| (child.clone(), false)).collect(), restarts: Vec::new(), log: Vec::new() };
        model.start(0..restarts.len());
        cluster.settle(&rules, Some("1"), now, &[]);
        for (pick, exit, pause, faults) in exits {
            let Some(name) = cluster.end(pick, exit) else { break };
            now += pause;
            model.exit(&rules, &name, exit, now);
            cluster.settle(&rules, Some("1"), now, &faults);
            prop_assert_eq!(&cluster.log, &model.log);
            prop_assert_eq!(cluster.state.restarts as usize, model.restarts.len());
        }
    }
}

#[test]
fn simultaneous_exits_count_once_and_evictions_not_at_all() {
    let (rules, mut cluster) = (rules(OneForAll, 1, &[Restart::Permanent; 2]), Cluster::default());
    cluster.actions(&rules, Some("1"));
    for exit in [Exit::Failure, Exit::Disruption] {
        cluster.end(0, exit).and(cluster.end(0, exit)).unwrap();
        assert_eq!(
            (&*cluster.actions(&rules, Some("1")), cluster.state.restarts),
            ("start a, start b", 1)
        );
    }
    cluster.pods.pop_last();
    assert_eq!(
        (&*cluster.actions(&rules, Some("1")), cluster.state.phase),
        ("stop a", Phase::GaveUp)
    );
    assert_eq!(cluster.actions(&rules, Some("2")), "start a, start b");
    assert_eq!(cluster.actions(&rules, None), "stop b, stop a");
}

#[test]
fn instances_scale_restart_and_roll_out_one_at_a_time() {
    let (mut rules, mut cluster) = (rules(SimpleOneForOne, 1, &[Restart::Permanent]), Cluster::default());
    rules.children[0].instances = 3;
    assert_eq!(cluster.actions(&rules, Some("1")), "start a, start a, start a");
    cluster.end(1, Exit::Failure);
    assert_eq!(cluster.actions(&rules, Some("1")), "start a");
    rules.children[0].instances = 2;
    assert_eq!(cluster.actions(&rules, Some("1")), "stop a");
    rules.children[0].revision = Some("2".into());
    assert_eq!(
        (&*cluster.actions(&rules, Some("2")), cluster.state.restarts),
        ("stop a, start a, stop a, start a", 1)
    );
}
