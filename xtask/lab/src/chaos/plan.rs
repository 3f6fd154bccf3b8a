//! The cluster layout and the sequence of steps that a seed stands for.

use std::fmt;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::machine::Impairment;

/// The machines and settings of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Number of machines.
    pub machines: u8,
    /// True if Services and Ingresses get virtual IPs. The API has one, except with NAT.
    pub has_pool: bool,
    /// Index of the machine whose keys are wrapped by a key provider.
    pub provider_at: usize,
    /// True if all machines but the first are behind NAT.
    pub has_nat: bool,
    /// The class of the last machine. All others are control members.
    pub last: Class,
}

/// The class of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    Control,
    Node,
    Witness,
}

impl Layout {
    /// Returns a layout with an address pool and rare snapshots.
    pub(crate) fn with_pool(machines: u8, last: Class) -> Self {
        Self {
            machines,
            has_pool: true,
            provider_at: 1,
            has_nat: false,
            last,
        }
    }

    /// Returns the layout of a seed of `--kills`. Four seeds in a row have all of them.
    pub(crate) fn for_kills(seed: u64) -> Self {
        match seed % 4 {
            0 => Self::with_pool(5, Class::Control),
            1 => Self::with_pool(3, Class::Witness),
            2 => Self::with_pool(4, Class::Node),
            _ => Self::with_pool(3, Class::Control),
        }
    }

    /// Returns the number of machines that run pods. They come first.
    pub(crate) fn nodes(self) -> usize {
        usize::from(self.machines) - usize::from(self.last == Class::Witness)
    }

    /// Returns the number of control members. They come first.
    pub(crate) fn controls(self) -> usize {
        usize::from(self.machines) - usize::from(self.last != Class::Control)
    }

    /// Returns the layout with a public machine and two homes. They share no link for virtual IPs.
    pub(crate) fn behind_nat(self) -> Self {
        Self {
            machines: 3,
            has_pool: false,
            provider_at: self.provider_at % 3,
            has_nat: true,
            last: Class::Control,
        }
    }

    /// Returns whether the others have no quorum without this machine.
    pub(crate) fn is_only_relay(self, machine: usize) -> bool {
        self.has_nat && machine == 0
    }
}

/// An action of an operator or a tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Action {
    /// Save a snapshot
    Snapshot,
    /// Restore the last snapshot, after a revocation, a new claim and an add-on edit
    Restore,
    /// Rotate the encryption key, or all keys at once
    Rotate,
    /// Revoke a kubeconfig
    Revoke,
    /// Stop and start each member
    Restart,
    /// Run the previous release on one member, then the current binary again
    RollBack,
    /// Run `engenho upgrade`
    Upgrade,
    /// Change a member's class to node and back
    Class,
    /// Drain a member and release it
    Drain,
    /// Expel a machine that is off, and join it again as its hint says
    Expel,
    /// Leave, reset with --data while a share is mounted, and join again
    Leave,
    /// Reset a machine and start its member again
    Reset,
    /// Rewrite the add-on file as a shell or an editor does
    EditAddon,
    /// Save an add-on file whose syntax error is in a password
    BreakAddon,
    /// As a tenant, claim the members' ports
    TakePorts,
    /// As a tenant, claim another namespace's host name
    TakeHost,
    /// As a tenant, create an Ingress with another controller's access control
    GuardedIngress,
    /// As a tenant, create an Ingress with many paths and a long annotation
    LargeIngress,
    /// As a tenant, create a pod whose Secret has very many references
    ManyReferences,
    /// As a tenant, create large and odd objects of every kind
    OddObjects,
    /// As a tenant, force the deletion of a pod that ignores SIGTERM
    ForceDelete,
}

impl Action {
    /// Returns true if the action needs only a quorum, and can therefore run during a fault.
    fn tolerates_faults(self) -> bool {
        use Action::*;
        matches!(
            self,
            Snapshot | Rotate | Revoke | EditAddon | TakePorts | LargeIngress | OddObjects
        )
    }

    /// Returns true if the action tolerates faults, and also repeats its failed requests.
    fn retries(self) -> bool {
        matches!(
            self,
            Self::EditAddon | Self::TakePorts | Self::LargeIngress | Self::OddObjects
        )
    }

    /// Returns the action's relative frequency. An upgrade copies the binary to each member, which takes minutes.
    fn weight(self) -> usize {
        match self {
            Self::Upgrade => 1,
            Self::Restore | Self::Rotate | Self::EditAddon | Self::OddObjects => 8,
            _ => 4,
        }
    }
}

/// A failure of one machine, or of all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// SIGKILL to the member. Its pods keep running.
    Kill,
    /// The machine loses its processes, its network state and all writes that were not synced.
    PowerCut,
    /// A power cut on all machines at once.
    Blackout,
    /// The machine's link goes down.
    Partition,
    /// A fault of the machine's disk or network.
    Impaired(Impairment),
}

impl Fault {
    /// Returns true if the faulty machine may stay the leader, or become it again. A single request may then fail.
    fn is_intermittent(self) -> bool {
        use Impairment::*;
        matches!(
            self,
            Self::Impaired(Loss | Flapping | SizeLimit | PartialPartition | OneWay)
        )
    }
}

/// A fault with its target and timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Injection {
    pub fault: Fault,
    /// Index of the machine; `None` for the leader's.
    pub machine: Option<usize>,
    /// True if the fault begins before the action. Otherwise it begins as soon as the action has returned.
    pub is_during: bool,
    /// Minimum duration of the fault.
    pub hold_ms: u64,
}

/// An action, possibly with a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Step {
    pub action: Action,
    /// Index of the machine that the action is about.
    pub machine: usize,
    /// Seed of the action's own choices.
    pub variant: u64,
    pub injection: Option<Injection>,
}

/// An endless sequence of steps.
pub(crate) struct Plan {
    pub layout: Layout,
    /// If there are any, every step has one of them.
    pub only_faults: Vec<Impairment>,
    actions: Vec<Action>,
    has_faults: bool,
    rng: StdRng,
}

impl Plan {
    /// Returns the plan of a seed. If `only` is empty, it has all actions.
    pub(crate) fn new(seed: u64, only: &[Action], has_faults: bool) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let machines = [3, 3, 3, 4, 5][rng.random_range(0..5)];
        let actions = if only.is_empty() {
            Action::value_variants()
        } else {
            only
        };
        let weighted = actions.iter().flat_map(|action| vec![*action; action.weight()]);
        Self {
            layout: Layout {
                machines,
                has_pool: rng.random_bool(0.5),
                provider_at: rng.random_range(0..usize::from(machines)),
                has_nat: false,
                last: Class::Control,
            },
            only_faults: Vec::new(),
            actions: weighted.collect(),
            has_faults,
            rng,
        }
    }

    /// Returns the next step.
    pub(crate) fn next_step(&mut self) -> Step {
        use Fault::*;
        let (rng, machines) = (&mut self.rng, 0..usize::from(self.layout.machines));
        let action = self.actions.choose(rng).copied().unwrap_or(Action::Snapshot);
        // Machines behind NAT are not on the switch.
        let mut impairments = Impairment::value_variants().to_vec();
        impairments.retain(|impairment| impairment.is_disk() || !self.layout.has_nat);
        let chosen = self.only_faults.choose(rng);
        let fault = match chosen.or(impairments.choose(rng).filter(|_| rng.random_bool(0.5))) {
            Some(impairment) => Impaired(*impairment),
            None => [Kill, Kill, PowerCut, PowerCut, Blackout, Partition, Partition][rng.random_range(0..7)],
        };
        let is_tolerated = if fault.is_intermittent() {
            action.retries()
        } else {
            action.tolerates_faults()
        };
        // The long ones last until roles and stateless pods have moved.
        let hold_ms = match fault {
            Impaired(_) => 5_000..35_000,
            _ if fault != Blackout && rng.random_bool(0.2) => 20_000..35_000,
            _ => 500..6_000,
        };
        let injection = Injection {
            fault,
            machine: Some(rng.random_range(machines.clone())).filter(|_| rng.random_bool(0.5)),
            is_during: rng.random_bool(0.6) && is_tolerated && fault != Blackout,
            hold_ms: rng.random_range(hold_ms),
        };
        let machine = rng.random_range(machines);
        let is_needed = matches!(action, Action::Expel | Action::Leave) && self.layout.is_only_relay(machine);
        Step {
            action,
            machine: machine + usize::from(is_needed),
            variant: rng.random_range(0..1_000_000),
            injection: (chosen.is_some() || rng.random_bool(0.5) && self.has_faults).then_some(injection),
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pool = if self.has_pool { "an" } else { "no" };
        let (machines, provider) = (self.machines, self.provider_at + 1);
        let nat = if self.has_nat { " across NAT" } else { "" };
        let last = match self.last {
            Class::Control => "",
            Class::Node => " with a node",
            Class::Witness => " with a witness",
        };
        write!(
            f,
            "{machines} machines{last}{nat}, {pool} address pool, a key provider on n{provider}"
        )
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (n{}, variant {})", self.action, self.machine + 1, self.variant)?;
        let Some(injection) = self.injection else { return Ok(()) };
        let when = if injection.is_during { "during" } else { "then" };
        let target = match (injection.fault, injection.machine) {
            (Fault::Blackout, _) => "all machines".to_owned(),
            (_, Some(machine)) => format!("n{}", machine + 1),
            (_, None) => "the leader".to_owned(),
        };
        write!(
            f,
            ", {when} {:?} of {target} for {} ms",
            injection.fault, injection.hold_ms
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(seed: u64, count: usize) -> Vec<Step> {
        let mut plan = Plan::new(seed, &[], true);
        (0..count).map(|_| plan.next_step()).collect()
    }

    #[test]
    fn a_seed_always_gives_the_same_steps() {
        assert_eq!(steps(7, 50), steps(7, 50));
        assert_ne!(steps(7, 50), steps(8, 50));
    }

    #[test]
    fn a_hundred_seeds_cover_every_action_and_impairment() {
        let all: Vec<Step> = (0..100).flat_map(|seed| steps(seed, 6)).collect();
        for action in Action::value_variants() {
            let is_covered = |step: &Step| step.action == *action && step.injection.is_some();
            assert!(all.iter().any(is_covered), "{action}");
        }
        for impairment in Impairment::value_variants() {
            let has_it = |step: &Step| {
                step.injection
                    .is_some_and(|it| it.fault == Fault::Impaired(*impairment))
            };
            assert!(all.iter().any(has_it), "{impairment}");
        }
    }
}
