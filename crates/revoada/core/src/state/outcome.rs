//! Outcomes of applying a mesh command.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::chain::Standing;
use crate::command::{CodecError, decode, encode};
use crate::id::{ClusterId, MemberId};
use crate::role::Role;
use crate::transition::Phase;

const VERSION: u8 = 1;
const BYTES_MAX: usize = 64 * 1024;

/// The result of a [`crate::command::MeshCommand`]. Append-only: the order of the variants is their encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MeshOutcome {
    /// The cluster exists.
    Founded {
        /// The cluster id.
        cluster: ClusterId,
    },
    /// The key is admitted.
    Admitted {
        /// The key.
        member: MemberId,
        /// The member's name.
        name: String,
        /// True if the member can only be a witness.
        witness: bool,
        /// True if the key was already admitted under the same name. The ticket's use count is then unchanged.
        again: bool,
    },
    /// The member left.
    Left {
        /// The member that left.
        member: MemberId,
    },
    /// The key is permanently banned.
    Expelled {
        /// The affected member.
        member: MemberId,
    },
    /// The ticket was registered.
    TicketIssued {
        /// Expiry time, in milliseconds since the Unix epoch.
        expires_ms: u64,
        /// Maximum number of members that the ticket admits.
        uses: u32,
    },
    /// All tickets were revoked.
    TicketsRevoked {
        /// Number of tickets that were still valid.
        count: u32,
    },
    /// The formation was set.
    FormationSet,
    /// The hold was set or cleared.
    HoldSet {
        /// The affected member.
        member: MemberId,
    },
    /// The transition is in flight.
    TransitionStarted {
        /// Transition id.
        id: u64,
    },
    /// The transition is in this phase.
    TransitionAt {
        /// Transition id.
        id: u64,
        /// The current phase.
        phase: Phase,
    },
    /// The transition was aborted.
    TransitionAborted {
        /// Transition id.
        id: u64,
    },
    /// The block is sealed.
    Sealed {
        /// Index of the block.
        index: u64,
    },
    /// The cluster continues in a new epoch.
    Recovered {
        /// The epoch.
        epoch: u64,
    },
    /// The command was rejected, and nothing changed.
    Refused(MeshRefusal),
    /// The format level, upgrade step or access change was recorded in the chain. Requires format level 2.
    Recorded,
}

impl MeshOutcome {
    /// Converts a refusal to an error.
    pub fn into_result(self) -> Result<MeshOutcome, MeshRefusal> {
        match self {
            MeshOutcome::Refused(refusal) => Err(refusal),
            outcome => Ok(outcome),
        }
    }

    /// Encodes the outcome as the response to a log entry.
    pub fn encode(&self) -> Result<Bytes, CodecError> {
        encode("mesh outcome", VERSION, BYTES_MAX, self)
    }

    /// Decodes the output of [`MeshOutcome::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        decode("mesh outcome", VERSION, BYTES_MAX, bytes)
    }
}

/// The reason that a mesh command was rejected. Append-only: the order of the variants is their encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum MeshRefusal {
    /// The first command of the log is not `Found`.
    #[error("the cluster is not founded yet")]
    NotFounded,
    /// A second `Found` has a different genesis.
    #[error("the cluster exists already: its id is {cluster}")]
    AlreadyFounded {
        /// The cluster id.
        cluster: ClusterId,
    },
    /// No ticket has this secret.
    #[error("the ticket is not known to this cluster, or was revoked: make a new one with `engenho ticket`")]
    TicketUnknown,
    /// The ticket has expired.
    #[error(
        "the ticket expired {} s ago: make a new one with `engenho ticket`",
        now_ms.saturating_sub(*expired_ms) / 1000
    )]
    TicketExpired {
        /// Expiry time, in milliseconds since the Unix epoch.
        expired_ms: u64,
        /// The leader's time.
        now_ms: u64,
    },
    /// The ticket has no uses left.
    #[error("the ticket is used up: it was good for {uses} member(s); make a new one with `engenho ticket`")]
    TicketUsedUp {
        /// The ticket's total number of uses.
        uses: u32,
    },
    /// The requested ticket has zero uses or has already expired.
    #[error("a ticket must be good for at least one member and expire in the future")]
    TicketUseless,
    /// Too many tickets are valid at once.
    #[error("{count} tickets are valid, the most there can be: let some expire or revoke them all")]
    TooManyTickets {
        /// Number of valid tickets.
        count: u32,
    },
    /// The key is permanently banned.
    #[error("member {member} was expelled and is refused for good: join with a new data directory")]
    KeyExpelled {
        /// The key.
        member: MemberId,
    },
    /// The key was fenced by a recovery.
    #[error("member {member} is fenced since epoch {epoch}: join with a new data directory")]
    KeyFenced {
        /// The key.
        member: MemberId,
        /// The first epoch that excludes the member.
        epoch: u64,
    },
    /// Another member has this name.
    #[error("the name {name} is taken by member {}: choose another with --name", member.short())]
    NameTaken {
        /// The name.
        name: String,
        /// The member that has the name.
        member: MemberId,
    },
    /// The member is admitted under another name.
    #[error("this member is admitted already, as {name}: start it under that name")]
    AdmittedAs {
        /// The member's name.
        name: String,
    },
    /// The key is not admitted.
    #[error("member {member} is not admitted to this cluster")]
    NotAdmitted {
        /// The key.
        member: MemberId,
    },
    /// The member must be demoted first.
    #[error("member {member} is still a {role}: drain it first, and see that another member can take its place")]
    StillReplica {
        /// The member.
        member: MemberId,
        /// The member's role.
        role: Role,
    },
    /// A transition of the member is in flight.
    #[error("transition {id} of member {member} is in flight: try again when it has ended")]
    InTransition {
        /// The member.
        member: MemberId,
        /// Transition id.
        id: u64,
    },
    /// Another transition is in flight.
    #[error("transition {id} is in flight: one at a time")]
    TransitionInFlight {
        /// Transition id.
        id: u64,
    },
    /// The transition is invalid.
    #[error("the transition is refused: {reason}")]
    BadTransition {
        /// Description of the problem.
        reason: String,
    },
    /// The transition is not the one in flight: the proposer used a stale state.
    #[error("transition {id} is not in flight")]
    StaleTransition {
        /// Transition id.
        id: u64,
    },
    /// Phases only advance, and only a seal advances them to `Sealed`.
    #[error("transition {id} is {phase} and cannot become {wanted}")]
    PhaseOrder {
        /// Transition id.
        id: u64,
        /// The current phase.
        phase: Phase,
        /// The rejected phase.
        wanted: Phase,
    },
    /// The hold does not fit the member's class.
    #[error("member {member} cannot be held to {role}: {reason}")]
    BadHold {
        /// The member.
        member: MemberId,
        /// The rejected role.
        role: Role,
        /// Description of the problem.
        reason: String,
    },
    /// The hold would leave no member that may vote.
    #[error("without member {member} no member would be left to vote: add another member first")]
    NobodyLeft {
        /// The member.
        member: MemberId,
    },
    /// The command violates a rule of the chain.
    #[error("{message}")]
    Chain {
        /// Description of the violated rule.
        message: String,
    },
}

impl MeshRefusal {
    /// Returns the refusal for a key that is not admitted.
    pub(super) fn of_standing(member: MemberId, standing: &Standing) -> Self {
        match standing {
            Standing::Expelled => MeshRefusal::KeyExpelled { member },
            Standing::Fenced { epoch } => MeshRefusal::KeyFenced { member, epoch: *epoch },
            Standing::Admitted(_) | Standing::Unknown | Standing::Left => MeshRefusal::NotAdmitted { member },
        }
    }
}

impl From<crate::chain::ChainError> for MeshRefusal {
    fn from(error: crate::chain::ChainError) -> Self {
        use crate::chain::ChainError;
        match error {
            ChainError::NameTaken { name, member } => MeshRefusal::NameTaken { name, member },
            ChainError::NotAdmissible { member, standing } | ChainError::NotAdmitted { member, standing } => {
                MeshRefusal::of_standing(member, &standing)
            }
            other => MeshRefusal::Chain {
                message: other.to_string(),
            },
        }
    }
}
