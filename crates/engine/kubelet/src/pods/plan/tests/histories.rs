//! A property test of the invariants of pod sync plans, over random pod histories.

use proptest::prelude::*;

use super::*;

/// An external event in a pod's history.
#[derive(Debug, Clone)]
enum Disturbance {
    /// A running container exits with this code.
    Exit(usize, i32),
    /// The liveness probe of a running container fails.
    FailProbe(usize),
    /// The sandbox dies with all its containers.
    Crash,
    /// This many seconds pass.
    Pass(u64),
    /// The pod is deleted.
    Delete,
}

fn disturbances() -> impl Strategy<Value = Vec<Disturbance>> {
    let one = prop_oneof![
        6 => (0..4_usize, prop_oneof![Just(0), Just(1)]).prop_map(|(which, code)| Disturbance::Exit(which, code)),
        1 => (0..4_usize).prop_map(Disturbance::FailProbe),
        1 => Just(Disturbance::Crash),
        3 => (1..400_u64).prop_map(Disturbance::Pass),
        1 => Just(Disturbance::Delete),
    ];
    proptest::collection::vec(one, 0..40)
}

impl World {
    fn exit(&mut self, id: &str, code: i32) {
        let now_ns = i64::try_from(self.now_ms).unwrap() * 1_000_000;
        for run in &mut self.runtime.containers {
            if run.status.id == id {
                run.status.state = ContainerState::ContainerExited as i32;
                run.status.exit_code = code;
                run.status.finished_at = now_ns;
            }
        }
    }

    fn running(&self) -> Vec<String> {
        let running = self
            .runtime
            .containers
            .iter()
            .filter(|run| run.state() == ContainerState::ContainerRunning);
        running.map(|run| run.status.id.clone()).collect()
    }

    fn crash(&mut self) {
        for id in self.running() {
            self.exit(&id, 137);
        }
        for sandbox in &mut self.runtime.sandboxes {
            sandbox.state = v1::PodSandboxState::SandboxNotready as i32;
        }
    }

    fn disturb(&mut self, disturbance: &Disturbance) {
        let running = self.running();
        let id = |which: usize| running.get(which % running.len().max(1)).cloned();
        match disturbance {
            Disturbance::Exit(which, code) => {
                if let Some(id) = id(*which) {
                    self.exit(&id, *code);
                }
            }
            Disturbance::FailProbe(which) => {
                if let Some(id) = id(*which) {
                    self.health.entry(id).or_default().liveness = Some(ProbeResult::Failure);
                }
            }
            Disturbance::Crash => self.crash(),
            Disturbance::Pass(seconds) => self.now_ms += seconds * 1000,
            Disturbance::Delete => self.termination = Some(Termination::default()),
        }
    }

    /// Checks the invariants of a container start.
    fn check_start(&self, part: ContainerIndex, ended_ms: Option<u64>) -> Result<(), TestCaseError> {
        prop_assert!(self.termination.is_none(), "a terminating pod started a container");
        let name = self.name(part);
        prop_assert!(
            !self.running().iter().any(|id| id.starts_with(&format!("{name}#"))),
            "{name} runs twice"
        );
        if let Some(ended) = ended_ms {
            let delay = self.backoff.until_ms(&name, ended);
            prop_assert!(delay <= self.now_ms, "{name} started during its back-off");
        }
        let spec = self.pod.spec.as_ref().unwrap();
        let sandbox = self.runtime.sandboxes[0].id.clone();
        let has_begun = |name: &str| self.runtime.last_in(&sandbox, name).is_some();
        if !matches!(part, ContainerIndex::Main(_)) || spec.containers.iter().any(|one| has_begun(&one.name)) {
            return Ok(());
        }
        for init in spec.init_containers.iter().flatten() {
            let last = self.runtime.last_in(&sandbox, &init.name);
            let is_through = engenho_podspec::is_sidecar(init) || last.is_some_and(ContainerInstance::succeeded);
            prop_assert!(last.is_some() && is_through, "{name} starts before {}", init.name);
        }
        Ok(())
    }

    /// Executes the plan. Returns true if it changed anything.
    fn act(&mut self) -> Result<bool, TestCaseError> {
        let mut has_acted = false;
        for action in self.plan() {
            has_acted |= !matches!(action, Action::Wait { .. } | Action::BackOff { .. } | Action::Finish);
            match action {
                Action::Sandbox { attempt, .. } => {
                    self.crash();
                    self.add(&format!("sandbox#{attempt} ready"));
                }
                Action::Kill { id, .. } => self.exit(&id, 137),
                Action::Start {
                    part,
                    attempt,
                    ended_ms,
                } => {
                    self.check_start(part, ended_ms)?;
                    let name = self.name(part);
                    if let Some(ended) = ended_ms {
                        self.backoff.next(&name, ended, self.now_ms);
                    }
                    self.add(&format!("{name}#{} running", attempt.unwrap_or(0)));
                }
                Action::Terminate(termination) => self.termination = Some(termination),
                Action::Stop => {
                    self.crash();
                    self.is_stopped = true;
                }
                Action::Release => self.holds_resources = false,
                Action::BackOff { until_ms, .. } | Action::Wait { until_ms } => {
                    prop_assert!(until_ms > self.now_ms, "the plan waits for a time in the past");
                }
                Action::RestartAll(ids) => self.runtime.containers.retain(|run| !ids.contains(&run.status.id)),
                Action::Mount | Action::Resize | Action::Finish => {}
            }
        }
        Ok(has_acted)
    }
}

proptest! {
    #[test]
    fn invariants_hold_for_random_pod_histories(
        policy in prop_oneof![Just("Always"), Just("OnFailure"), Just("Never")],
        inits in proptest::collection::vec(any::<bool>(), 0..4),
        mains in 1..4_usize,
        disturbances in disturbances(),
    ) {
        let inits: Vec<String> = inits
            .iter()
            .enumerate()
            .map(|(number, stays)| format!("i{number}{}", if *stays { "*" } else { "" }))
            .collect();
        let inits: Vec<&str> = inits.iter().map(String::as_str).collect();
        let mains = &["a", "b", "c"][..mains];
        let mut world = World::new(pod(policy, &inits, mains), &[]);
        for disturbance in disturbances.iter().chain([&Disturbance::Pass(INITIAL_MS)]) {
            // Every history must converge in a few syncs.
            let mut rounds = 0;
            while world.act()? {
                rounds += 1;
                prop_assert!(rounds < 50, "the plan does not converge");
            }
            if policy == "Never" {
                for name in mains {
                    let starts = world.runtime.containers.iter().filter(|run| run.name() == *name).count();
                    prop_assert!(starts <= 1, "{name} was restarted");
                }
            }
            let was_over = world.termination.is_some();
            world.disturb(disturbance);
            prop_assert!(world.termination.is_some() || !was_over);
        }
        if world.termination.is_some() {
            while world.act()? {}
            prop_assert!(!world.runtime.is_alive());
            prop_assert_eq!(world.actions(), ["finish"]);
        }
    }
}
