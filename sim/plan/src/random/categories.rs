//! Fault categories of random plans, and the step sequences that each generates.

use crate::plan::{Action, DiskFate, DiskFault, Network, Plan, Target};
use crate::rng::Rng;

/// A family of related faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultCategory {
    /// Network partitions.
    Partitions,
    /// Asymmetric partitions.
    OneWay,
    /// Long message delays.
    Holds,
    /// Packet loss and latency.
    Weather,
    /// Single crashes.
    Crashes,
    /// Simultaneous crashes.
    PowerCuts,
    /// Wall clock jumps.
    Clocks,
    /// Slow, full or failing disks.
    Disks,
    /// Address changes.
    Addresses,
    /// Joins, including concurrent ones.
    Joins,
    /// Members that leave and rejoin.
    Leaves,
    /// Members that are expelled and try to return.
    Expulsions,
    /// Formation changes.
    Formations,
    /// Leadership transfers and drains.
    Leadership,
    /// Snapshots and log purges during other faults.
    Snapshots,
    /// Graceful restarts, as in an upgrade.
    Restarts,
}

const WEIGHTS: [(FaultCategory, u64); 16] = [
    (FaultCategory::Partitions, 12),
    (FaultCategory::OneWay, 7),
    (FaultCategory::Holds, 6),
    (FaultCategory::Weather, 6),
    (FaultCategory::Crashes, 14),
    (FaultCategory::PowerCuts, 7),
    (FaultCategory::Clocks, 4),
    (FaultCategory::Disks, 8),
    (FaultCategory::Addresses, 6),
    (FaultCategory::Joins, 10),
    (FaultCategory::Leaves, 6),
    (FaultCategory::Expulsions, 6),
    (FaultCategory::Formations, 8),
    (FaultCategory::Leadership, 8),
    (FaultCategory::Snapshots, 9),
    (FaultCategory::Restarts, 6),
];

/// Limits shared by all sequences of a plan, which keep the plan survivable.
#[derive(Debug)]
pub(super) struct Budget {
    /// Number of data-bearing members that may still depart.
    departures: usize,
    /// Numbers of the machines already scheduled to depart.
    gone: Vec<u16>,
    /// Number of machines that may still stay down until the faults end.
    down: usize,
}

impl Budget {
    /// Returns the budget of a plan that has no faults yet.
    pub(super) fn of(plan: &Plan) -> Self {
        let data = plan.machines.iter().filter(|m| m.at_start && !m.witness).count();
        Self {
            departures: data.saturating_sub(2),
            gone: Vec::new(),
            down: plan.machines.iter().filter(|m| m.at_start).count().saturating_sub(1) / 2,
        }
    }

    /// Picks a machine that may depart permanently: an initial member that has not departed yet.
    pub(super) fn departure(&mut self, rng: &mut Rng, plan: &Plan) -> Option<u16> {
        let may: Vec<u16> = (0..plan.machines.len() as u16)
            .filter(|n| plan.machines[usize::from(*n)].at_start && !self.gone.contains(n))
            .collect();
        let n = rng.pick(&may).copied()?;
        if !plan.machines[usize::from(n)].witness {
            self.departures = self.departures.checked_sub(1)?;
        } else if plan.machines.iter().filter(|m| m.at_start && !m.witness).count() < 2 {
            // Plan validation requires two data-bearing members to remain after any departure.
            return None;
        }
        self.gone.push(n);
        Some(n)
    }
}

/// Builder for a sequence of related steps.
struct Sequence<'a> {
    rng: &'a mut Rng,
    machines: u64,
    at_ms: u64,
    steps: Vec<(u64, Action)>,
}

impl Sequence<'_> {
    fn push(&mut self, action: Action) {
        self.steps.push((self.at_ms, action));
    }

    /// Advances time by a random amount.
    fn wait(&mut self, low_ms: u64, high_ms: u64) {
        self.at_ms += self.rng.between(low_ms, high_ms);
    }

    fn machine(&mut self) -> u16 {
        self.rng.below(self.machines) as u16
    }

    /// Returns a random target, biased towards the leader.
    fn target(&mut self) -> Target {
        match self.rng.below(20) {
            0..=6 => Target::Leader,
            7..=11 => Target::Follower(self.rng.below(4) as u16),
            12..=13 => Target::Standby(self.rng.below(2) as u16),
            14 => Target::Worker(self.rng.below(4) as u16),
            15..=16 => Target::InTransition,
            _ => Target::Machine(self.machine()),
        }
    }

    fn fate(&mut self) -> DiskFate {
        match self.rng.below(4) {
            0 | 1 => DiskFate::Kept,
            2 => DiskFate::Lost,
            _ => DiskFate::Torn,
        }
    }

    fn crash(&mut self, target: Target) {
        let disk = self.fate();
        self.push(Action::Crash { target, disk });
    }

    /// Starts all machines that are down, after a short or long delay.
    fn start_all(&mut self) {
        match self.rng.chance(60) {
            true => self.wait(100, 2_500),
            false => self.wait(2_500, 12_000),
        }
        self.push(Action::Start { target: None });
    }

    fn heal(&mut self) {
        match self.rng.chance(60) {
            true => self.wait(300, 4_000),
            false => self.wait(4_000, 12_000),
        }
        self.push(Action::Heal);
    }
}

impl FaultCategory {
    /// Picks two to four distinct categories.
    pub(super) fn choose(rng: &mut Rng) -> Vec<FaultCategory> {
        let wanted = rng.between(2, 4) as usize;
        let mut categories = Vec::new();
        while categories.len() < wanted {
            let mut at = rng.below(WEIGHTS.iter().map(|(_, weight)| weight).sum());
            for (category, weight) in WEIGHTS {
                if at < weight {
                    if !categories.contains(&category) {
                        categories.push(category);
                    }
                    break;
                }
                at -= weight;
            }
        }
        categories
    }

    /// Generates one sequence of this category: steps with their offsets in milliseconds.
    pub(super) fn sequence(self, rng: &mut Rng, plan: &Plan, budget: &mut Budget) -> Vec<(u64, Action)> {
        let mut to = Sequence {
            rng,
            machines: plan.machines.len() as u64,
            at_ms: 0,
            steps: Vec::new(),
        };
        match self {
            FaultCategory::Partitions => partition(&mut to, plan),
            FaultCategory::OneWay => one_way(&mut to),
            FaultCategory::Holds => hold(&mut to),
            FaultCategory::Weather => weather(&mut to, plan),
            FaultCategory::Crashes => crash(&mut to, budget),
            FaultCategory::PowerCuts => power_cut(&mut to),
            FaultCategory::Clocks => clock(&mut to),
            FaultCategory::Disks => disk(&mut to),
            FaultCategory::Addresses => readdress(&mut to),
            FaultCategory::Joins => join(&mut to, plan),
            FaultCategory::Leaves => leave(&mut to, plan, budget),
            FaultCategory::Expulsions => expel(&mut to, plan, budget),
            FaultCategory::Formations => formation(&mut to),
            FaultCategory::Leadership => leadership(&mut to),
            FaultCategory::Snapshots => snapshot(&mut to),
            FaultCategory::Restarts => restart(&mut to),
        }
        to.steps
    }
}

fn partition(to: &mut Sequence<'_>, plan: &Plan) {
    let groups = match to.rng.below(10) {
        0..=2 => 0,
        // Partition by zone, as when an inter-zone link fails.
        3..=4 => 1,
        // Partition into three or more groups.
        5 => to.rng.between(3, to.machines),
        _ => 2,
    };
    let zone = &plan.machines[usize::from(to.machine())].zone;
    let mut parts = vec![Vec::new(); groups.max(2) as usize];
    for (n, machine) in (0..).zip(&plan.machines) {
        let part = match groups {
            1 => usize::from(machine.zone == *zone),
            _ => to.rng.below(parts.len() as u64) as usize,
        };
        parts[part].push(n);
    }
    parts.retain(|part| !part.is_empty());
    if groups == 0 || parts.len() < 2 {
        to.push(Action::IsolateLeader);
    } else {
        to.push(Action::Partition { groups: parts });
    }
    // Add a second partition before the first heals.
    if to.rng.chance(25) {
        to.wait(500, 3_000);
        to.push(Action::IsolateLeader);
    }
    to.heal();
}

fn one_way(to: &mut Sequence<'_>) {
    let other = Target::Follower(to.rng.below(4) as u16);
    match to.rng.below(4) {
        // The leader can send but not receive, so its heartbeats get no responses.
        0 => {
            for n in 0..to.rng.between(1, 3) as u16 {
                to.push(Action::OneWay {
                    from: Target::Follower(n),
                    to: Target::Leader,
                });
            }
        }
        1 => to.push(Action::OneWay {
            from: Target::Leader,
            to: other,
        }),
        2 => to.push(Action::OneWay {
            from: other,
            to: Target::Leader,
        }),
        _ => {
            let from = to.machine();
            let target = (u64::from(from) + to.rng.between(1, to.machines - 1)) % to.machines;
            to.push(Action::OneWay {
                from: Target::Machine(from),
                to: Target::Machine(target as u16),
            });
        }
    }
    if to.rng.chance(30) {
        to.wait(200, 2_000);
        to.push(Action::Transfer);
    }
    to.heal();
}

fn hold(to: &mut Sequence<'_>) {
    let b = match to.rng.below(3) {
        0 => Target::InTransition,
        1 => Target::Standby(0),
        _ => Target::Follower(to.rng.below(4) as u16),
    };
    let a = if to.rng.chance(70) {
        Target::Leader
    } else {
        Target::Follower(to.rng.below(4) as u16)
    };
    let a = if a == b { Target::Leader } else { a };
    to.push(Action::Hold { a, b });
    // Deliver the delayed messages to a new leader.
    if to.rng.chance(40) {
        to.wait(100, 1_500);
        match to.rng.chance(50) {
            true => to.push(Action::Transfer),
            false => to.push(Action::Restart {
                target: Target::Leader,
                down_ms: 500,
            }),
        }
    }
    to.heal();
}

fn weather(to: &mut Sequence<'_>, plan: &Plan) {
    let network = match to.rng.below(3) {
        0 => Network {
            loss_permille: to.rng.between(25, 150) as u16,
            ..plan.network
        },
        1 => Network {
            latency_min_ms: to.rng.between(20, 100) as u16,
            latency_max_ms: to.rng.between(110, 600) as u16,
            ..plan.network
        },
        _ => Network {
            latency_min_ms: 1,
            latency_max_ms: to.rng.between(110, 400) as u16,
            loss_permille: to.rng.between(25, 80) as u16,
        },
    };
    to.push(Action::Weather { network });
    to.wait(1_000, 8_000);
    to.push(Action::Weather { network: plan.network });
}

fn crash(to: &mut Sequence<'_>, budget: &mut Budget) {
    let target = to.target();
    to.crash(target);
    // Also crash the next leader, soon after its election.
    if to.rng.chance(25) {
        to.wait(700, 2_500);
        to.crash(Target::Leader);
    }
    if let Target::Machine(n) = target
        && to.rng.chance(60)
    {
        to.wait(100, 8_000);
        let target = Some(Target::Machine(n));
        to.push(Action::Start { target });
    } else if budget.down > to.steps.len() && to.rng.chance(25) {
        // Leave the machine down until the faults end, unless another step starts it.
        budget.down -= to.steps.len();
    } else {
        to.start_all();
    }
}

fn power_cut(to: &mut Sequence<'_>) {
    let targets: Vec<_> = match to.rng.below(4) {
        0 => (0..to.machines as u16).map(Target::Machine).collect(),
        1 => vec![Target::Leader, Target::Follower(0)],
        2 => vec![Target::Leader, Target::InTransition, Target::Standby(0)],
        _ => {
            let mut some: Vec<_> = (0..to.machines as u16).map(Target::Machine).collect();
            some.retain(|_| to.rng.chance(50));
            some.push(Target::Leader);
            some
        }
    };
    let disk = match to.rng.below(5) {
        0 => DiskFate::Kept,
        1 | 2 => DiskFate::Lost,
        _ => DiskFate::Torn,
    };
    to.push(Action::CrashMany { targets, disk });
    to.wait(100, 4_000);
    to.push(Action::Start { target: None });
}

fn clock(to: &mut Sequence<'_>) {
    let minutes = to.rng.between(1, 10) as i64;
    let by_ms = if to.rng.chance(50) {
        minutes * 60_000
    } else {
        -minutes * 60_000
    };
    let target = to.target();
    to.push(Action::ClockJump { target, by_ms });
    match to.rng.below(3) {
        0 => {
            to.wait(200, 3_000);
            to.push(Action::ClockJump { target, by_ms: -by_ms });
        }
        1 => {
            to.wait(100, 1_500);
            to.push(Action::Transfer);
        }
        _ => {}
    }
}

fn disk(to: &mut Sequence<'_>) {
    let target = to.target();
    let fault = match to.rng.below(4) {
        0 => DiskFault::Eio,
        1 => DiskFault::Full,
        _ => DiskFault::Slow(to.rng.between(20, 1_500) as u16),
    };
    to.push(Action::Disk { target, fault });
    // Lose power while writes are failing.
    if to.rng.chance(35) {
        to.wait(50, 2_500);
        let disk = if to.rng.chance(50) {
            DiskFate::Lost
        } else {
            DiskFate::Torn
        };
        to.push(Action::Crash { target, disk });
    }
    to.wait(500, 6_000);
    to.push(Action::DiskHeal);
    if to.steps.len() > 2 {
        to.push(Action::Start { target: None });
    }
}

fn readdress(to: &mut Sequence<'_>) {
    match to.rng.below(5) {
        0 => to.push(Action::Readdress { target: None }),
        1 => {
            // Move a second machine before gossip has spread the first new address.
            for _ in 0..2 {
                let target = Some(Target::Machine(to.machine()));
                to.push(Action::Readdress { target });
                to.wait(300, 2_500);
            }
        }
        _ => {
            let target = Some(to.target());
            to.push(Action::Readdress { target });
        }
    }
    // Keep one machine down meanwhile, so that it has only the old addresses.
    if to.rng.chance(30) {
        let target = Target::Machine(to.machine());
        let disk = to.fate();
        to.steps.insert(0, (0, Action::Crash { target, disk }));
        to.wait(1_000, 5_000);
        let target = Some(target);
        to.push(Action::Start { target });
    }
}

fn join(to: &mut Sequence<'_>, plan: &Plan) {
    let later: Vec<u16> = (0..to.machines as u16)
        .filter(|n| !plan.machines[usize::from(*n)].at_start)
        .collect();
    let joins = |step: &crate::Step| matches!(step.action, Action::Join { .. } | Action::JoinAll);
    match to.rng.pick(&later).copied() {
        Some(machine) if to.rng.chance(60) => to.push(Action::Join { machine }),
        Some(_) => to.push(Action::JoinAll),
        // All machines are already members, and one rejected join attempt is enough.
        None if plan.steps.iter().any(joins) => {}
        None => to.push(Action::JoinAll),
    }
    // Inject a fault while the new member catches up as a learner.
    match to.rng.below(7) {
        0 => {
            to.wait(100, 3_000);
            to.push(Action::Snapshot { target: Target::Leader });
        }
        1 => {
            to.wait(200, 4_000);
            let disk = to.fate();
            to.push(Action::Crash {
                target: Target::InTransition,
                disk,
            });
            to.start_all();
        }
        2 => {
            to.wait(200, 4_000);
            to.crash(Target::Leader);
            to.start_all();
        }
        3 => {
            to.wait(200, 4_000);
            to.push(Action::OneWay {
                from: Target::Leader,
                to: Target::InTransition,
            });
            to.heal();
        }
        4 => {
            to.wait(200, 3_000);
            to.push(Action::Hold {
                a: Target::Leader,
                b: Target::InTransition,
            });
            to.heal();
        }
        _ => {}
    }
}

fn leave(to: &mut Sequence<'_>, plan: &Plan, budget: &mut Budget) {
    let machine = if to.rng.chance(25) && budget.departures > 0 {
        // The leader or the member in transition has no known number, so count it as an additional departure.
        budget.departures -= 1;
        let target = if to.rng.chance(60) {
            Target::Leader
        } else {
            Target::InTransition
        };
        to.push(Action::Leave { target });
        return;
    } else {
        budget.departure(to.rng, plan)
    };
    let Some(machine) = machine else { return };
    let target = Target::Machine(machine);
    to.push(Action::Leave { target });
    match to.rng.below(5) {
        // Interrupt the leave. A restart must not undo it.
        0 => {
            to.wait(100, 1_500);
            to.crash(target);
            to.wait(500, 3_000);
            to.push(Action::Start { target: Some(target) });
        }
        1 => {
            to.wait(100, 1_500);
            to.crash(Target::Leader);
            to.start_all();
        }
        2 => {
            to.wait(2_000, 6_000);
            to.push(Action::Return { machine });
        }
        3 => {
            to.wait(1_000, 8_000);
            to.push(Action::Join { machine });
        }
        _ => {}
    }
}

fn expel(to: &mut Sequence<'_>, plan: &Plan, budget: &mut Budget) {
    let Some(machine) = budget.departure(to.rng, plan) else {
        return;
    };
    let target = Target::Machine(machine);
    // Members are usually expelled because they are already down.
    if to.rng.chance(60) {
        to.crash(target);
        to.wait(3_000, 9_000);
    }
    to.push(Action::Expel { target });
    to.wait(1_000, 8_000);
    to.push(Action::Return { machine });
}

fn formation(to: &mut Sequence<'_>) {
    let mut shape = || {
        let voters = to.rng.pick(&[1, 3, 3, 5, 5]).copied().unwrap_or(3);
        (voters, to.rng.below(3) as u16)
    };
    let (first, second) = (shape(), shape());
    to.push(Action::Formation {
        voters: first.0,
        standbys: first.1,
    });
    // Change the formation again, or crash the leader, before the first formation is reached.
    match to.rng.below(3) {
        0 => {
            to.wait(200, 6_000);
            to.push(Action::Formation {
                voters: second.0,
                standbys: second.1,
            });
        }
        1 => {
            to.wait(200, 4_000);
            to.crash(Target::Leader);
            to.start_all();
        }
        _ => {}
    }
}

fn leadership(to: &mut Sequence<'_>) {
    match to.rng.below(3) {
        0 => {
            for _ in 0..to.rng.between(1, 3) {
                to.push(Action::Transfer);
                to.wait(50, 2_500);
            }
        }
        _ => {
            let target = match to.rng.below(3) {
                0 => Target::Leader,
                1 => Target::Follower(to.rng.below(4) as u16),
                _ => Target::Machine(to.machine()),
            };
            to.push(Action::Drain { target });
            if to.rng.chance(30) {
                to.wait(100, 2_000);
                to.push(Action::Transfer);
            }
            if let Target::Machine(_) = target {
                to.wait(1_000, 8_000);
                to.push(Action::Undrain { target });
            }
        }
    }
}

fn snapshot(to: &mut Sequence<'_>) {
    match to.rng.below(4) {
        // The snapshot that survives the crash must cover all purged entries.
        0 => {
            let target = to.target();
            to.push(Action::Snapshot { target });
            to.wait(0, 400);
            let disk = if to.rng.chance(50) {
                DiskFate::Lost
            } else {
                DiskFate::Torn
            };
            to.push(Action::Crash { target, disk });
            to.start_all();
        }
        // The partitioned machine can only catch up from the snapshot.
        1 => {
            let machine = to.machine();
            let rest = (0..to.machines as u16).filter(|n| *n != machine).collect();
            to.push(Action::Partition {
                groups: vec![rest, vec![machine]],
            });
            to.wait(1_000, 5_000);
            to.push(Action::Snapshot { target: Target::Leader });
            to.wait(100, 2_000);
            to.push(Action::Heal);
            if to.rng.chance(40) {
                to.wait(50, 800);
                to.crash(Target::Machine(machine));
                to.start_all();
            }
        }
        // Take snapshots during a leadership transfer.
        2 => {
            to.push(Action::Snapshot { target: Target::Leader });
            to.push(Action::Transfer);
            to.wait(0, 600);
            to.push(Action::Snapshot { target: Target::Leader });
        }
        _ => {
            let target = to.target();
            to.push(Action::Snapshot { target });
        }
    }
}

fn restart(to: &mut Sequence<'_>) {
    match to.rng.below(3) {
        // Rolling restart with short pauses, as in an upgrade.
        0 => {
            let first = to.machine();
            for n in 0..to.machines.min(4) as u16 {
                let target = Target::Machine((first + n) % to.machines as u16);
                let down_ms = to.rng.between(200, 2_000) as u32;
                to.push(Action::Restart { target, down_ms });
                to.wait(800, 4_000);
            }
        }
        _ => {
            let target = to.target();
            let down_ms = to.rng.between(100, 6_000) as u32;
            to.push(Action::Restart { target, down_ms });
        }
    }
}
