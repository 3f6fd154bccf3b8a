//! The product's replicated state, compared without its history so that the number of states is finite.

use std::collections::BTreeSet;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use revoada_core::chain::Genesis;
use revoada_core::command::{Hold, MeshCommand};
use revoada_core::consensus::LogPosition;
use revoada_core::formation::Formation;
use revoada_core::key::SecretKey;
use revoada_core::state::{MeshOutcome, MeshState};
use revoada_core::transition::{Phase, TransitionSpec};
use revoada_core::{Hash32, MemberId, Role};

use super::raft::{MEMBERS_MAX, Set, has, members};

/// The members' ids, in ascending order.
static IDS: LazyLock<[MemberId; MEMBERS_MAX]> = LazyLock::new(|| {
    let mut ids: [MemberId; MEMBERS_MAX] =
        std::array::from_fn(|member| SecretKey::from_bytes(&[member as u8 + 1; 32]).member_id());
    ids.sort();
    ids
});

pub(crate) fn id(member: usize) -> MemberId {
    IDS[member]
}

pub(crate) fn index(id: &MemberId) -> usize {
    IDS.binary_search(id).expect("the planner names only members")
}

pub(crate) fn ids(set: Set) -> BTreeSet<MemberId> {
    members(set).map(id).collect()
}

pub(crate) fn set(ids: &BTreeSet<MemberId>) -> Set {
    ids.iter().fold(0, |set, id| set | 1 << index(id))
}

/// A transition's spec, without the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Change {
    pub member: usize,
    pub from: Role,
    pub to: Role,
    pub replaces: Option<usize>,
}

impl Change {
    pub(crate) fn of(spec: &TransitionSpec) -> Self {
        Self {
            member: index(&spec.member),
            from: spec.from,
            to: spec.to,
            replaces: spec.replaces.as_ref().map(index),
        }
    }
}

/// The transition that a command names. Ids grow without bound, and only this distinction matters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Target {
    InFlight,
    Earlier,
}

/// A command for the replicated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Proposal {
    Begin(Change),
    Advance(Target, Phase),
    Abort(Target),
    Drain(usize),
    SetVoters(u8),
}

impl Proposal {
    /// Returns this proposal after the transition in flight has ended.
    pub(crate) fn outdated(self) -> Self {
        match self {
            Self::Advance(_, phase) => Self::Advance(Target::Earlier, phase),
            Self::Abort(_) => Self::Abort(Target::Earlier),
            other => other,
        }
    }
}

/// All that the planner and later commands read of the state, except for cooldowns.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Summary {
    members: [Option<(Role, Option<Hold>)>; MEMBERS_MAX],
    in_flight: Option<(Change, Phase)>,
    voters: Option<u8>,
}

/// The replicated state after all committed entries.
#[derive(Clone)]
pub(crate) struct Mesh {
    pub state: Arc<MeshState>,
    summary: Summary,
}

impl PartialEq for Mesh {
    fn eq(&self, other: &Self) -> bool {
        self.summary == other.summary
    }
}

impl Eq for Mesh {}

impl Hash for Mesh {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.summary.hash(hasher);
    }
}

impl Mesh {
    /// Returns the state in which member 0 has admitted the others.
    pub(crate) fn founded(size: usize, witnesses: Set, formation: Formation) -> Self {
        let secret_hash = Hash32([7; 32]);
        let genesis = Genesis {
            founder: id(0),
            founder_name: "m0".to_owned(),
            created_ms: 0,
            salt: Hash32([1; 32]),
        };
        let ticket = MeshCommand::IssueTicket {
            secret_hash,
            expires_ms: u64::MAX,
            uses: u32::MAX,
            witness: false,
        };
        let admissions = (1..size).map(|member| MeshCommand::Admit {
            member: id(member),
            name: format!("m{member}"),
            witness: has(witnesses, member),
            secret_hash,
        });
        let first = [
            MeshCommand::Found { genesis },
            ticket,
            MeshCommand::SetFormation { formation },
        ];
        let mut state = MeshState::default();
        for command in first.into_iter().chain(admissions) {
            let outcome = apply(&mut state, &command);
            assert!(!matches!(outcome, MeshOutcome::Refused(_)), "{outcome:?}");
        }
        Self::of(state)
    }

    fn of(state: MeshState) -> Self {
        let in_flight = state.in_flight();
        let summary = Summary {
            members: IDS.map(|id| Some((state.role(&id)?, state.hold(&id)))),
            in_flight: in_flight.map(|transition| (Change::of(&transition.spec), transition.phase)),
            voters: state.formation().voters,
        };
        Self {
            state: Arc::new(state),
            summary,
        }
    }

    pub(crate) fn in_flight(&self) -> Option<Change> {
        self.summary.in_flight.map(|(change, _)| change)
    }

    pub(crate) fn role(&self, member: usize) -> Option<Role> {
        self.summary.members[member].map(|(role, _)| role)
    }

    /// Applies a committed proposal.
    pub(crate) fn apply(&mut self, proposal: Proposal) -> MeshOutcome {
        let number = |target| match target {
            Target::InFlight => self.state.in_flight().map_or(0, |transition| transition.id),
            Target::Earlier => 0,
        };
        let command = match proposal {
            Proposal::Begin(change) => MeshCommand::BeginTransition {
                spec: TransitionSpec {
                    member: id(change.member),
                    from: change.from,
                    to: change.to,
                    replaces: change.replaces.map(id),
                    reason: String::new(),
                },
            },
            Proposal::Advance(target, phase) => MeshCommand::AdvanceTransition {
                id: number(target),
                phase,
            },
            Proposal::Abort(target) => MeshCommand::AbortTransition {
                id: number(target),
                reason: String::new(),
            },
            Proposal::Drain(member) => MeshCommand::Hold {
                member: id(member),
                hold: Some(Hold::Drained),
            },
            Proposal::SetVoters(voters) => MeshCommand::SetFormation {
                formation: Formation {
                    voters: Some(voters),
                    ..self.state.formation()
                },
            },
        };
        let mut state = MeshState::clone(&self.state);
        let outcome = apply(&mut state, &command);
        *self = Self::of(state);
        outcome
    }
}

/// Every command is proposed at time 0, so that its cooldown has ended when the leader next looks.
fn apply(state: &mut MeshState, command: &MeshCommand) -> MeshOutcome {
    let index = state.applied().map_or(0, |at| at.index) + 1;
    state.apply(LogPosition { index, term: 1 }, 0, id(0), command)
}
