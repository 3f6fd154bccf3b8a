//! What an operator may ask of the cluster, through any member.

use std::time::Duration;

use revoada_core::chain::{AccessChange, Bundle, Checkpoint};
use revoada_core::command::{Hold, MeshCommand};
use revoada_core::consensus::ProposeError;
use revoada_core::formation::Formation;
use revoada_core::state::{MeshOutcome, MeshRefusal};
use revoada_core::{MemberId, Role};
use revoada_mesh::Refusal;
use tokio::time::Instant;

use super::{Member, Shared, gate};

/// Deadline of one administrative write.
const DEADLINE: Duration = Duration::from_secs(10);

/// How long leaving, draining or expelling waits for the role change.
const MOVE_DEADLINE: Duration = Duration::from_secs(60);

/// Why an operator's request was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// The cluster refused it.
    #[error("{0}")]
    Refused(String),
    /// It could not be committed.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// No such member.
    #[error("no member is called {wanted:?}: `engenho status` lists names and ids")]
    NoSuchMember {
        /// What was asked for.
        wanted: String,
    },
    /// Several members match.
    #[error("{wanted:?} matches {count} members: give more digits of the id, or the name")]
    Ambiguous {
        /// What was asked for.
        wanted: String,
        /// How many match.
        count: usize,
    },
    /// The role change did not end in time.
    #[error("{member} is still a {role} after {} s: {hint}", MOVE_DEADLINE.as_secs())]
    StillThere {
        /// Its name.
        member: String,
        /// Its role.
        role: Role,
        /// What to look at.
        hint: String,
    },
}

impl Shared {
    /// Refuses at once what the leader's gate would refuse. A witness that leads records upgrades as any leader does.
    fn check_own_class(&self, command: &MeshCommand) -> Result<(), AdminError> {
        let is_duty = matches!(command, MeshCommand::Upgrade { .. }) && self.leadership.borrow().is_some();
        match is_duty || gate::may_propose(self.trust.known().state(), self.me, command) {
            true => Ok(()),
            false => self.require_control(),
        }
    }

    pub(super) fn require_control(&self) -> Result<(), AdminError> {
        match self.trust.known().chain().class(&self.me) {
            None | Some(revoada_core::Class::Control) => Ok(()),
            Some(class) => Err(AdminError::Refused(format!(
                "this member is a {class}, which cannot administer the cluster: run the command on a control member"
            ))),
        }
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
    /// Finds a member by name, id or the beginning of an id.
    pub fn find(&self, wanted: &str) -> Result<MemberId, AdminError> {
        let known = self.known();
        let admitted = known.chain().admitted();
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

    /// Sets the target shape. `reason` goes into its block from format level 3 on.
    pub async fn set_formation(&self, formation: Formation, reason: &str) -> Result<(), AdminError> {
        let reason = reason.to_owned();
        let command = match self.records_access() {
            true => MeshCommand::SetFormationFor { formation, reason },
            false => MeshCommand::SetFormation { formation },
        };
        self.shared.admin(command).await.map(drop)
    }

    /// Holds a member in or out of a role; `None` lifts it. From format level 3 on a change is a block, with `reason`.
    pub async fn hold(&self, member: MemberId, hold: Option<Hold>, reason: &str) -> Result<(), AdminError> {
        if !self.records_access() {
            return self.shared.admin(MeshCommand::Hold { member, hold }).await.map(drop);
        }
        let (change, reason) = (AccessChange::Hold { member, hold }, reason.to_owned());
        self.shared.admin(MeshCommand::Access { change, reason }).await?;
        // A node has no hold of its own.
        self.await_known(|known| known.state().hold(&member) == hold || known.chain().nodes().contains(&member))
            .await;
        Ok(())
    }

    /// Moves a member out of every replica role and waits until it is.
    pub async fn drain(&self, member: MemberId, reason: &str) -> Result<(), AdminError> {
        self.hold(member, Some(Hold::Drained), reason).await?;
        self.wait_for_worker(member).await
    }

    async fn wait_for_worker(&self, member: MemberId) -> Result<(), AdminError> {
        let mut known = self.watch_known();
        let moved = known.wait_for(|known| known.state().role(&member).is_none_or(|role| role == Role::Worker));
        if tokio::time::timeout(MOVE_DEADLINE, moved).await.is_ok() {
            return Ok(());
        }
        let known = self.known();
        let name = known
            .chain()
            .member(&member)
            .map_or_else(|| member.short(), |found| found.name.clone());
        let role = known.role(&member).unwrap_or(Role::Worker);
        Err(AdminError::StillThere {
            member: name,
            role,
            hint: "is another member able to take its place? see `engenho status`".into(),
        })
    }

    /// Removes a key for good. A replica is moved out first.
    pub async fn expel(&self, member: MemberId, reason: &str) -> Result<(), AdminError> {
        self.depart(
            member,
            MeshCommand::Expel {
                member,
                reason: reason.to_owned(),
            },
            reason,
        )
        .await
    }

    /// This member leaves the cluster; its key is no longer admitted afterwards.
    pub async fn leave(&self) -> Result<(), AdminError> {
        let me = self.shared.me;
        let mut refused = self.shared.refused.subscribe();
        tokio::select! {
            left = self.depart(me, MeshCommand::Leave { member: me }, "it is leaving") => left,
            // Everybody hangs up on who left, and may have done so before the answer was there.
            Ok(_) = refused.wait_for(|refusal| *refusal == Some(Refusal::Left)) => Ok(()),
        }
    }

    async fn depart(&self, member: MemberId, command: MeshCommand, reason: &str) -> Result<(), AdminError> {
        self.shared.check_own_class(&command)?;
        let deadline = Instant::now() + MOVE_DEADLINE;
        let known = self.known();
        if known.members().len() == 1 {
            return Err(AdminError::Refused(
                "the only member cannot go: it is the cluster".into(),
            ));
        }
        if known.state().role(&member).is_some_and(Role::is_replica) {
            self.drain(member, reason).await?;
        }
        loop {
            match self.shared.propose_mesh(command.clone(), DEADLINE).await? {
                // Its last role change is being recorded: a moment later it has none.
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

    /// The chain with its seals and a checkpoint signed by this member, for offline verification.
    pub fn bundle(&self) -> Bundle {
        let known = self.known();
        let state = known.state();
        let mut checkpoint = Checkpoint::new(known.chain());
        // A signature by a key of its own never fails to be added to a fresh checkpoint.
        if let Err(error) = checkpoint.sign(self.key()) {
            tracing::error!(%error, "the checkpoint could not be signed");
        }
        let seals = state.seals().values().cloned().collect();
        Bundle::new(
            known.chain().genesis_block().clone(),
            state.blocks().to_vec(),
            seals,
            checkpoint.to_string(),
        )
    }
}
