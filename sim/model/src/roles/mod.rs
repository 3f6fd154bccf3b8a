//! Role transitions: revoada-core's planner, transition steps and replicated state, on an abstract Raft.
//!
//! The leader can crash or lose its term between any two steps, its failure detector can be late or wrong, deadlines pass at
//! any time, and a proposal can reach a later leader. docs/contributing/TESTING.md has the bounds, and what the model
//! leaves out.

mod leader;
mod mesh;
mod progress;
mod raft;
mod world;

use std::collections::HashSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;

use revoada_core::formation::Formation;
use stateright::{Model, Property};

use self::leader::Circumstances;
use self::mesh::Proposal;
use self::raft::Set;
use self::world::{Action, World};
use crate::{Bounds, Bug, Report, Suite, explore};

const ONE_TRANSITION: &str = "at most one transition is in flight";
const QUORUM: &str = "no step loses the quorum";
const ACKNOWLEDGED: &str = "every leader has the acknowledged writes";
const RECORD_FOLLOWS_RAFT: &str = "a vote is recorded only once Raft has it";
const SETTLES: &str = "transitions end while members stay down";
const HEALS: &str = "the formation is reached after healing";

/// The check of role transitions.
pub const SUITE: Suite = Suite {
    name: "roles",
    check,
    bugs: &[
        bug("ignore-transition-id", RECORD_FOLLOWS_RAFT),
        bug("keep-surplus", HEALS),
        bug("no-deadline", SETTLES),
        bug("promote-two", ONE_TRANSITION),
        bug("record-early", RECORD_FOLLOWS_RAFT),
        bug("skip-joint", ACKNOWLEDGED),
        bug("unsafe-removal", QUORUM),
    ],
};

const fn bug(name: &'static str, caught_by: &'static str) -> Bug {
    Bug { name, caught_by }
}

/// The bounds of one model.
#[derive(Clone, Copy)]
struct Case {
    members: usize,
    /// The last member is a witness.
    has_witness: bool,
    standbys: u8,
    /// The cluster starts with one voter, and not with its formation.
    is_new: bool,
    /// Number of crashes, false suspicions and lost terms.
    faults: u8,
    /// Number of drains and changes of the formation.
    commands: u8,
}

impl Case {
    const fn new(members: usize, faults: u8, commands: u8) -> Self {
        Self {
            members,
            has_witness: false,
            standbys: 1,
            is_new: false,
            faults,
            commands,
        }
    }

    const fn with_witness(mut self) -> Self {
        self.has_witness = true;
        self
    }

    const fn without_standby(mut self) -> Self {
        self.standbys = 0;
        self
    }

    const fn forming(mut self) -> Self {
        self.is_new = true;
        self
    }

    fn describe(self) -> String {
        format!(
            "{} members {}, witnesses {}, standbys {}, faults {}, commands {}",
            self.members,
            if self.is_new { "forming" } else { "formed" },
            u8::from(self.has_witness),
            self.standbys,
            self.faults,
            self.commands
        )
    }
}

const SMALL: &[Case] = &[
    Case::new(3, 1, 0).forming(),
    Case::new(3, 1, 1),
    Case::new(4, 2, 0).without_standby(),
    Case::new(3, 2, 1).with_witness(),
];

const FULL: &[Case] = &[
    Case::new(3, 3, 0).forming(),
    Case::new(3, 2, 1),
    Case::new(3, 1, 2),
    Case::new(3, 3, 1).with_witness(),
    Case::new(4, 2, 1),
    Case::new(4, 3, 0).without_standby(),
    Case::new(5, 2, 0).forming(),
    Case::new(5, 1, 1),
    Case::new(5, 1, 1).with_witness(),
];

fn check(bounds: Bounds, bug: Option<&'static str>) -> Vec<Report> {
    #[cfg(feature = "mutations")]
    assert!(bug.is_none_or(sim_mutation::set), "failed to enable {bug:?}");
    let cases = match (bounds, bug) {
        (Bounds::Small, _) => SMALL.to_vec(),
        (Bounds::Full, None) => FULL.to_vec(),
        (Bounds::Full, Some(_)) => [SMALL, FULL].concat(),
    };
    let mut reports = Vec::new();
    for case in cases {
        let roles = Roles {
            case,
            bug,
            settling: Mutex::default(),
        };
        let report = explore(&case.describe(), roles);
        let is_found = bug.is_some() && !report.violations.is_empty();
        reports.push(report);
        if is_found {
            break;
        }
    }
    reports
}

struct Roles {
    case: Case,
    bug: Option<&'static str>,
    /// Hashes of the states from which the fair schedule is known to end well.
    settling: Mutex<HashSet<u64>>,
}

impl Roles {
    /// Returns whether the fair schedule from `world` ends, and in a settled cluster.
    fn settles(&self, world: &World) -> bool {
        let mut known = self.settling.lock().expect("no check panics");
        let mut world = progress::calmed(world);
        let mut path = Vec::new();
        loop {
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&world);
            if known.contains(&hash) {
                break;
            }
            path.push(hash);
            match progress::step(&world) {
                Some(next) if path.len() < progress::STEPS_MAX => world = next,
                None if progress::is_settled(&world) => break,
                _ => return false,
            }
        }
        known.extend(path);
        true
    }

    fn everyone(&self) -> Set {
        (1 << self.case.members) - 1
    }
}

impl Model for Roles {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        let case = self.case;
        let formation = Formation {
            standbys: Some(case.standbys),
            ..Formation::default()
        };
        let witnesses = u8::from(case.has_witness) << (case.members - 1);
        let founded = World::founded(case.members, witnesses, formation);
        let steps = if case.is_new { 1 } else { progress::STEPS_MAX };
        let start = std::iter::successors(Some(founded), progress::step).take(steps).last();
        Vec::from_iter(start.map(|world| World {
            faults_left: case.faults,
            commands_left: case.commands,
            ..world
        }))
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        if world.violated.is_some() {
            return;
        }
        if let Some(leader) = world.raft.leader.filter(|_| world.uncommitted.is_none()) {
            for (is_overdue, is_lag_small) in [(false, false), (false, true), (true, false), (true, true)] {
                let circumstances = Circumstances {
                    is_overdue,
                    is_lag_small,
                };
                let request = world
                    .second_half
                    .or_else(|| leader::decide(world, leader, circumstances));
                let action = request.map(Action::Lead).filter(|action| !actions.contains(action));
                actions.extend(action);
            }
            // Another write changes nothing, unless a member will miss it.
            if world.raft.current() & !world.up != 0 {
                actions.push(Action::Write);
            }
            actions.push(Action::Deliver);
            let drains = (0..self.case.members).map(Proposal::Drain);
            let formations = [1, 3]
                .into_iter()
                .filter(|voters| usize::from(*voters) < self.case.members);
            actions.extend(drains.chain(formations.map(Proposal::SetVoters)).map(Action::Operate));
        }
        actions.extend([Action::Replicate, Action::Depose]);
        let for_each_member = [
            Action::CatchUp,
            Action::Elect,
            Action::Notice,
            Action::Restart,
            Action::Crash,
            Action::Suspect,
        ];
        actions.extend(
            for_each_member
                .into_iter()
                .flat_map(|action| (0..self.case.members).map(action)),
        );
    }

    fn next_state(&self, world: &World, action: Action) -> Option<World> {
        world.after(action)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties: Vec<Property<Self>> = vec![
            Property::always(ONE_TRANSITION, |_, world: &World| {
                world.violated != Some(ONE_TRANSITION)
            }),
            Property::always(QUORUM, |_, world: &World| world.violated != Some(QUORUM)),
            Property::always(ACKNOWLEDGED, |_, world: &World| world.violated != Some(ACKNOWLEDGED)),
            Property::always(RECORD_FOLLOWS_RAFT, |_, world: &World| {
                world.violated != Some(RECORD_FOLLOWS_RAFT)
            }),
            Property::always(SETTLES, |roles: &Self, world: &World| {
                world.up == roles.everyone() || roles.settles(world)
            }),
            Property::always(HEALS, |roles: &Self, world: &World| {
                let mut healed = world.clone();
                healed.up = roles.everyone();
                roles.settles(&healed)
            }),
            Property::sometimes("the leader is lost during joint consensus", |_, world: &World| {
                world.raft.leader.is_none() && world.raft.config().outgoing != 0
            }),
            Property::sometimes("a proposal outlives its leader", |_, world: &World| {
                world.delayed.is_some()
            }),
        ];
        SUITE.narrow(&mut properties, self.bug);
        properties
    }
}
