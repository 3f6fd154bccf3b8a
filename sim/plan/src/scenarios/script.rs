//! Scenario builder: default machines, network and workload, and steps in chronological order.

use crate::health::{HealthFault, HealthPlan};
use crate::plan::{Action, DiskFate, EXPECT_WRITE_MS, Machine, Network, Plan, Step, Target, Workload};
use crate::rng::Rng;

/// Builder for a scenario's plan. [`Script::after`] advances time.
pub(super) struct Script {
    /// Source of all seed-dependent choices.
    pub(super) rng: Rng,
    now_ms: u64,
    plan: Plan,
    health: HealthPlan,
}

impl Script {
    /// Starts a script with `machines` machines on a low-latency network.
    pub(super) fn of(name: &str, seed: u64, machines: u16) -> Self {
        let mut rng = Rng::new(seed ^ 0x5ce4_a210);
        let machines = (0..machines).map(|_| Machine {
            zone: String::new(),
            witness: false,
            node: false,
            at_start: true,
            skew_ms: 0,
            sync_ms: rng.below(4) as u16,
        });
        let plan = Plan {
            seed,
            name: name.to_owned(),
            machines: machines.collect(),
            formation: None,
            network: Network {
                latency_min_ms: 1,
                latency_max_ms: rng.between(2, 8) as u16,
                loss_permille: 0,
            },
            workload: Workload {
                clients: rng.between(3, 5) as u16,
                keys: rng.between(2, 6) as u16,
                watchers: 2,
                listers: 1,
                leases: 1,
                pause_ms: rng.between(20, 100) as u16,
                reads_percent: 40,
                rollout: 0,
                restarts: 0,
                etcd_clients: 0,
                lease_reads: false,
            },
            steps: Vec::new(),
            faults_end_ms: 0,
            heal_ms: 60_000,
            certificate_life_s: 30,
            certificates_last: false,
        };
        Self {
            rng,
            now_ms: 0,
            plan,
            health: HealthPlan::default(),
        }
    }

    /// Excludes the last `count` machines from the initial cluster.
    pub(super) fn later(mut self, count: usize) -> Self {
        self.plan
            .machines
            .iter_mut()
            .rev()
            .take(count)
            .for_each(|machine| machine.at_start = false);
        self
    }

    /// Makes the last machine a witness.
    pub(super) fn witness(mut self) -> Self {
        self.plan
            .machines
            .iter_mut()
            .rev()
            .take(1)
            .for_each(|machine| machine.witness = true);
        self
    }

    /// Makes `machine` a node.
    pub(super) fn node(mut self, machine: u16) -> Self {
        self.plan.machines[usize::from(machine)].node = true;
        self
    }

    /// Spreads the machines across `zones` zones.
    pub(super) fn zones(mut self, zones: usize) -> Self {
        for (n, machine) in self.plan.machines.iter_mut().enumerate() {
            machine.zone = format!("z{}", n % zones);
        }
        self
    }

    /// Sets the initial formation.
    pub(super) fn formation(mut self, voters: u16, standbys: u16) -> Self {
        self.plan.formation = Some((voters, standbys));
        self
    }

    /// Modifies the client workload.
    pub(super) fn workload(mut self, change: impl FnOnce(&mut Workload)) -> Self {
        change(&mut self.plan.workload);
        self
    }

    /// Makes the clients pause longer, so that a long scenario takes less processor time.
    pub(super) fn light_workload(self) -> Self {
        self.workload(|workload| workload.pause_ms += 300)
    }

    /// Sets the certificate lifetime, and declares that no fault prevents renewal.
    pub(super) fn certificates(mut self, life_s: u32) -> Self {
        self.plan.certificate_life_s = life_s;
        self.plan.certificates_last = true;
        self
    }

    /// Returns the network conditions in the absence of faults.
    pub(super) fn network(&self) -> Network {
        self.plan.network
    }

    /// Advances time by a random amount in `low_ms..=high_ms`.
    pub(super) fn after(&mut self, low_ms: u64, high_ms: u64) -> &mut Self {
        self.now_ms += self.rng.between(low_ms, high_ms);
        self
    }

    /// Schedules `action` at the current time.
    pub(super) fn then(&mut self, action: Action) -> &mut Self {
        self.plan.steps.push(Step {
            at_ms: self.now_ms,
            action,
        });
        self
    }

    /// Schedules a health fault at the current time.
    pub(super) fn fault(&mut self, fault: HealthFault) -> &mut Self {
        self.health.faults.push((self.now_ms, fault));
        self
    }

    /// Requires that the run shows the reaction of the health invariant whose name starts with `prefix`.
    pub(super) fn exercises(&mut self, prefix: &'static str) -> &mut Self {
        self.health.exercises.push(prefix);
        self
    }

    /// Returns the health faults, if this is the script of the scenario `name`.
    pub(super) fn health_of(self, name: &str) -> Option<HealthPlan> {
        (self.plan.name == name).then_some(self.health)
    }

    /// Crashes one machine.
    pub(super) fn crash(&mut self, target: Target, disk: DiskFate) -> &mut Self {
        self.then(Action::Crash { target, disk })
    }

    /// Crashes several machines at once.
    pub(super) fn crash_all(&mut self, machines: impl IntoIterator<Item = u16>, disk: DiskFate) -> &mut Self {
        let targets = machines.into_iter().map(Target::Machine).collect();
        self.then(Action::CrashMany { targets, disk })
    }

    /// Requires that writes resume, however long the election timeout is.
    pub(super) fn expect_write(&mut self) -> &mut Self {
        self.then(Action::ExpectWrite {
            within_ms: EXPECT_WRITE_MS,
        })
    }

    /// Starts all machines that are down.
    pub(super) fn start_all(&mut self) -> &mut Self {
        self.then(Action::Start { target: None })
    }

    /// Starts one machine.
    pub(super) fn start(&mut self, machine: u16) -> &mut Self {
        let target = Some(Target::Machine(machine));
        self.then(Action::Start { target })
    }

    /// Partitions the network into `groups`.
    pub(super) fn partition(&mut self, groups: &[&[u16]]) -> &mut Self {
        let groups = groups.iter().map(|group| group.to_vec()).collect();
        self.then(Action::Partition { groups })
    }

    /// Drops all messages from the machines in `from` to the machines in `to`.
    pub(super) fn silence(&mut self, from: &[u16], to: &[u16]) -> &mut Self {
        for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))) {
            self.then(Action::OneWay {
                from: Target::Machine(from),
                to: Target::Machine(to),
            });
        }
        self
    }

    /// Returns a random effect of a crash on unsynced writes.
    pub(super) fn fate(&mut self) -> DiskFate {
        let fates = [DiskFate::Kept, DiskFate::Lost, DiskFate::Torn];
        self.rng.pick(&fates).copied().unwrap_or(DiskFate::Lost)
    }

    /// Returns the plan. All faults end one second after the current time.
    pub(super) fn done(self) -> Plan {
        let mut plan = self.plan;
        plan.faults_end_ms = self.now_ms + 1_000;
        plan
    }
}
