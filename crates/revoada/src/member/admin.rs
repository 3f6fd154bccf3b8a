//! Administrative operations (formation, hold, drain, expel, leave), available on any member.

use std::time::Duration;

use revoada_core::chain::{AccessChange, Bundle, ChainState, Checkpoint};
use revoada_core::command::{Hold, MeshCommand};
use revoada_core::consensus::ProposeError;
use revoada_core::formation::Formation;
use revoada_core::state::{MeshOutcome, MeshRefusal, MeshState};
use revoada_core::{MemberId, Role};
use tokio::time::Instant;

use super::{Departure, Member, Shared, authorize};

/// Timeout of one administrative write.
const DEADLINE: Duration = Duration::from_secs(10);

/// Time that leave, drain and expel wait for the role change.
const MOVE_DEADLINE: Duration = Duration::from_secs(60);

/// Error of an administrative operation.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The cluster rejected the operation.
    #[error("{0}")]
    Refused(String),
    /// The operation could not be committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// No such member.
    #[error("no member is called {wanted:?}: `engenho status` lists names and ids")]
    NoSuchMember {
        /// The requested name or id.
        wanted: String,
    },
    /// Several members match.
    #[error("{wanted:?} matches {count} members: give more digits of the id, or the name")]
    Ambiguous {
        /// The requested name or id.
        wanted: String,
        /// Number of matching members.
        count: usize,
    },
    /// The role change timed out.
    #[error("{member} is still a {role} after {} s: {hint}", MOVE_DEADLINE.as_secs())]
    RoleChangeTimeout {
        /// The member's name.
        member: String,
        /// The member's role.
        role: Role,
        /// Suggested next step.
        hint: String,
    },
}

impl Shared {
    /// Fails early for a command that the leader's authorization would deny. A witness that is the leader may record
    /// upgrades like any leader.
    fn check_own_class(&self, command: &MeshCommand) -> Result<(), AdminError> {
        let is_duty = matches!(command, MeshCommand::Upgrade { .. }) && self.lifecycle.leadership.borrow().is_some();
        match is_duty || authorize::may_propose(self.trust.membership_view().state(), self.me, command) {
            true => Ok(()),
            false => self.require_control(),
        }
    }

    pub(super) fn require_control(&self) -> Result<(), AdminError> {
        match self.trust.membership_view().chain().class(&self.me) {
            None | Some(revoada_core::Class::Control) => Ok(()),
            Some(class) => Err(AdminError::Refused(format!(
                "this member is a {class}, which cannot administer the cluster: run the command on a control member"
            ))),
        }
    }

    /// Exports the blocks and seals of `state` up to the head of `chain`, with a checkpoint signed by this member.
    pub(super) fn export_chain(&self, state: &MeshState, chain: &ChainState) -> Bundle {
        let mut checkpoint = Checkpoint::new(chain);
        // Signing a fresh checkpoint is not expected to fail.
        if let Err(error) = checkpoint.sign(&self.options.key) {
            tracing::error!(%error, "failed to sign a checkpoint of the membership history");
        }
        let seals = state.seals().range(..=chain.height());
        Bundle::new(
            chain.genesis_block().clone(),
            state.blocks().iter().take(chain.height() as usize).cloned().collect(),
            seals.map(|(_, seal)| seal.clone()).collect(),
            checkpoint.to_string(),
        )
    }

    pub(crate) async fn admin(&self, command: MeshCommand) -> Result<MeshOutcome, AdminError> {
        self.check_own_class(&command)?;
        match self.propose_mesh(command, DEADLINE).await? {
            MeshOutcome::Refused(refusal) => Err(AdminError::Refused(refusal.to_string())),
            outcome => Ok(outcome),
        }
    }
}

impl Member {
    /// Finds a member by name, id or id prefix.
    pub fn find(&self, wanted: &str) -> Result<MemberId, AdminError> {
        let membership = self.membership_view();
        let admitted = membership.chain().admitted();
        if let Some((id, _)) = admitted.iter().find(|(_, member)| member.name == wanted) {
            return Ok(*id);
        }
        let matching: Vec<MemberId> = admitted
            .keys()
            .filter(|id| wanted.len() >= 4 && id.to_string().starts_with(&wanted.to_lowercase()))
            .copied()
            .collect();
        match matching[..] {
            [id] => Ok(id),
            [] => Err(AdminError::NoSuchMember {
                wanted: wanted.to_owned(),
            }),
            _ => Err(AdminError::Ambiguous {
                wanted: wanted.to_owned(),
                count: matching.len(),
            }),
        }
    }

    /// Sets the formation. From format level 3 on, `reason` is recorded in its block.
    pub async fn set_formation(&self, formation: Formation, reason: &str) -> Result<(), AdminError> {
        let reason = reason.to_owned();
        let command = match self.records_access() {
            true => MeshCommand::SetFormationFor { formation, reason },
            false => MeshCommand::SetFormation { formation },
        };
        self.shared.admin(command).await?;
        self.await_view(|membership| membership.state().formation() == formation)
            .await;
        Ok(())
    }

    /// Sets a member's hold; `None` clears it. From format level 3 on, a change is recorded in a block with `reason`.
    pub async fn hold(&self, member: MemberId, hold: Option<Hold>, reason: &str) -> Result<(), AdminError> {
        if !self.records_access() {
            return self.shared.admin(MeshCommand::Hold { member, hold }).await.map(drop);
        }
        let (change, reason) = (AccessChange::Hold { member, hold }, reason.to_owned());
        self.shared.admin(MeshCommand::Access { change, reason }).await?;
        // A node stores no hold.
        self.await_view(|membership| {
            membership.state().hold(&member) == hold || membership.chain().nodes().contains(&member)
        })
        .await;
        Ok(())
    }

    /// Demotes a member to worker, and waits for the demotion.
    pub async fn drain(&self, member: MemberId, reason: &str) -> Result<(), AdminError> {
        self.make_worker(member, Hold::Drained, reason).await
    }

    /// Sets a hold that allows only the role of a worker, and waits for that role.
    pub async fn make_worker(&self, member: MemberId, hold: Hold, reason: &str) -> Result<(), AdminError> {
        self.hold(member, Some(hold), reason).await?;
        let mut membership = self.watch_membership_view();
        let moved =
            membership.wait_for(|membership| membership.state().role(&member).is_none_or(|role| role == Role::Worker));
        if tokio::time::timeout(MOVE_DEADLINE, moved).await.is_ok() {
            return Ok(());
        }
        let membership = self.membership_view();
        let name = membership
            .chain()
            .member(&member)
            .map_or_else(|| member.short(), |found| found.name.clone());
        let role = membership.role(&member).unwrap_or(Role::Worker);
        Err(AdminError::RoleChangeTimeout {
            member: name,
            role,
            hint: "is another member able to take its place? see `engenho status`".into(),
        })
    }

    /// Permanently bans a member's key. A replica is drained first.
    pub async fn expel(&self, member: MemberId, reason: &str) -> Result<(), AdminError> {
        let command = MeshCommand::Expel {
            member,
            reason: reason.to_owned(),
        };
        self.depart(member, command, reason).await?;
        // An expelled member is disconnected, so its own view may never show that.
        if member != self.shared.me {
            self.await_view(|membership| !membership.members().contains(&member))
                .await;
        }
        Ok(())
    }

    /// Removes this member from the cluster. Its key is no longer admitted afterwards.
    pub async fn leave(&self) -> Result<(), AdminError> {
        let me = self.shared.me;
        let mut departure = self.shared.faults.departure.subscribe();
        tokio::select! {
            left = self.depart(me, MeshCommand::Leave { member: me }, "it is leaving") => left?,
            // Peers disconnect a member that has left, possibly before the response arrives.
            true = async { departure.wait_for(|known| *known == Some(Departure::Left)).await.is_ok() } => {}
        }
        self.shared.record_departure(Departure::Left).await;
        Ok(())
    }

    async fn depart(&self, member: MemberId, command: MeshCommand, reason: &str) -> Result<(), AdminError> {
        self.shared.check_own_class(&command)?;
        let deadline = Instant::now() + MOVE_DEADLINE;
        let membership = self.membership_view();
        if membership.members().len() == 1 {
            return Err(AdminError::Refused(
                "the last member of a cluster cannot leave or be expelled".into(),
            ));
        }
        if membership.state().role(&member).is_some_and(Role::is_replica) {
            self.drain(member, reason).await?;
        }
        loop {
            match self.shared.propose_mesh(command.clone(), DEADLINE).await? {
                // The member's last transition is still being recorded. Retry shortly.
                MeshOutcome::Refused(MeshRefusal::StillReplica { .. } | MeshRefusal::InTransition { .. })
                    if Instant::now() < deadline =>
                {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                MeshOutcome::Refused(refusal) => return Err(AdminError::Refused(refusal.to_string())),
                _ => return Ok(()),
            }
        }
    }

    /// Exports the chain with its seals and a checkpoint signed by this member, for offline verification.
    pub fn bundle(&self) -> Bundle {
        let membership = self.membership_view();
        self.shared.export_chain(membership.state(), membership.chain())
    }
}
