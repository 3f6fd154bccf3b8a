//! The membership view: admitted keys, roles, the chain and the Raft configuration.
//!
//! A replica derives it from its own state machine, and a worker streams it from a replica. It is persisted in the
//! member file, so that a restarted member can authenticate its peers before anything else runs.

use std::collections::BTreeSet;
use std::sync::Arc;

use revoada_core::chain::{AccessChange, Block, ChainState, Event, Genesis};
use revoada_core::command::MeshCommand;
use revoada_core::consensus::LogPosition;
use revoada_core::policy::Eligible;
use revoada_core::state::{MeshOutcome, MeshState};
use revoada_core::view::{Observation, RaftView, View};
use revoada_core::{Hash32, MemberId, Role};
use serde::{Deserialize, Serialize};

/// Version of a membership view, ordered by recovery epoch and then by the log index of the last change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Default)]
pub struct Version {
    /// Recovery epoch.
    pub epoch: u64,
    /// Log index of the last entry that changed the mesh state or the Raft configuration.
    pub index: u64,
}

/// An immutable view of the cluster's membership. A newer version replaces it as a whole.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "Wire")]
pub struct MembershipView {
    version: Version,
    state: Arc<MeshState>,
    config: RaftView,
}

#[derive(Deserialize)]
struct Wire {
    version: Version,
    state: Arc<MeshState>,
    config: RaftView,
}

/// Error for a membership view without a genesis block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the membership view has no genesis block")]
pub struct NotFounded;

impl TryFrom<Wire> for MembershipView {
    type Error = NotFounded;

    fn try_from(wire: Wire) -> Result<Self, NotFounded> {
        Self::new(wire.version.index, wire.state, wire.config)
    }
}

impl MembershipView {
    /// Creates the view as of log index `index`.
    pub fn new(index: u64, state: Arc<MeshState>, config: RaftView) -> Result<Self, NotFounded> {
        let epoch = state.chain().ok_or(NotFounded)?.epoch();
        Ok(Self {
            version: Version { epoch, index },
            state,
            config,
        })
    }

    /// Creates the founder's view before its first log entry.
    pub fn founding(genesis: &Genesis) -> Result<Self, String> {
        let mut state = MeshState::default();
        let at = LogPosition { index: 0, term: 0 };
        let command = MeshCommand::Found {
            genesis: genesis.clone(),
        };
        let outcome = state.apply(at, genesis.created_ms, genesis.founder, &command);
        Self::new(0, Arc::new(state), RaftView::default()).map_err(|_| match outcome {
            MeshOutcome::Refused(refusal) => refusal.to_string(),
            _ => "the genesis block founds no cluster".to_owned(),
        })
    }

    /// Returns the version of this view.
    pub fn version(&self) -> Version {
        self.version
    }

    /// Returns the replicated mesh state.
    pub fn state(&self) -> &MeshState {
        &self.state
    }

    /// Returns a shared handle to the replicated mesh state.
    pub fn shared_state(&self) -> Arc<MeshState> {
        Arc::clone(&self.state)
    }

    /// Returns the chain state.
    pub fn chain(&self) -> &ChainState {
        self.state
            .chain()
            .expect("the constructor checks that the chain exists")
    }

    /// Returns the block that began the current epoch; `None` in the first one.
    pub fn last_recovery(&self) -> Option<&Block> {
        let mut blocks = self.state.blocks().iter().rev().take_while(|_| self.version.epoch > 1);
        blocks.find(|block| matches!(block.event, Event::Recover { .. }))
    }

    /// Returns the block that issued a ticket. A ticket issued below format level 3 has none.
    pub(crate) fn issuing_block(&self, is_wanted: &dyn Fn(&Hash32) -> bool) -> Option<&Block> {
        self.state.blocks().iter().find(|block| {
            matches!(&block.event, Event::Access { change: AccessChange::TicketIssued { ticket, .. }, .. } if is_wanted(ticket))
        })
    }

    /// Returns the Raft configuration as of this view.
    pub fn config(&self) -> &RaftView {
        &self.config
    }

    /// Returns all admitted members.
    pub fn members(&self) -> Vec<MemberId> {
        self.chain().admitted().keys().copied().collect()
    }

    /// Returns a member's role according to the Raft configuration, or `None` if the key is not admitted.
    pub fn role(&self, member: &MemberId) -> Option<Role> {
        let admitted = self.chain().member(member)?;
        Some(if self.config.votes(member) {
            if admitted.witness { Role::Witness } else { Role::Voter }
        } else if self.config.learners.contains(member) {
            Role::Standby
        } else {
            Role::Worker
        })
    }

    /// Counts the members that may hold a replica.
    pub fn eligible(&self) -> Eligible {
        let none = |_: &MemberId| Observation::default();
        View::new(&self.state, MemberId::default(), self.config.clone(), 0, 0, none).eligible()
    }

    /// Returns the members that hold a replica.
    pub fn replicas(&self) -> BTreeSet<MemberId> {
        self.config.members()
    }
}
