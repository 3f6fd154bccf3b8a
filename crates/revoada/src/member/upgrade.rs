//! Proposals that raise the format level and record the steps of an upgrade.

use revoada_core::chain::UpgradeStep;
use revoada_core::command::MeshCommand;
use revoada_core::{Class, format};

use super::{AdminError, Member};

impl Member {
    /// Raises the format level to the highest that this build supports, and returns it. Older binaries cannot run in the
    /// cluster afterwards.
    ///
    /// Every member has to be alive and support the level, workers too: they store the chain.
    pub async fn raise_level(&self) -> Result<u32, AdminError> {
        let (known, level) = (self.known(), self.shared.options.levels.max);
        if known.state().level() >= level {
            return Ok(known.state().level());
        }
        self.require_control()?;
        let everyone = self.watch_everyone().borrow().clone();
        for (id, member) in known.chain().admitted().iter().filter(|(id, _)| **id != self.id()) {
            #[cfg(feature = "mutations")]
            if sim_mutation::is("raise-level-early") {
                continue;
            }
            let obstacle = match everyone.get(id).filter(|heard| heard.liveness.is_alive()) {
                Some(heard) if heard.pulse.levels.contains(level) => continue,
                Some(heard) => format!(
                    "runs engenho {}: install this version there first",
                    heard.announcement.version
                ),
                None => "does not answer: start it, or remove it with `engenho expel`".to_owned(),
            };
            return Err(AdminError::Refused(format!(
                "the format level cannot be raised to {level}, because {} {obstacle}",
                member.name
            )));
        }
        // From level 3 on its entries would be refused, also those that it has yet to hand over.
        let leader = self.shared.leader_hint();
        if leader.is_some_and(|leader| known.chain().class(&leader) == Some(Class::Witness)) {
            return Err(AdminError::Refused(format!(
                "the format level cannot be raised to {level} while a witness leads: try again in a moment"
            )));
        }
        self.shared.admin(MeshCommand::RaiseLevel { level }).await?;
        self.await_known(|known| known.state().level() >= level).await;
        Ok(level)
    }

    /// Appends a step of an upgrade to the chain.
    pub async fn record_upgrade(&self, step: UpgradeStep, reason: &str) -> Result<(), AdminError> {
        let known = self.known();
        // Replicas of an older release would skip the entry.
        if known.state().level() < format::UPGRADE_BLOCKS {
            return Err(AdminError::Refused("no upgrade is running".to_owned()));
        }
        let (reason, before) = (reason.to_owned(), known.state().rollout());
        self.shared.admin(MeshCommand::Upgrade { step, reason }).await?;
        self.await_known(|known| known.state().rollout() != before).await;
        Ok(())
    }

    /// Waits briefly until this member has seen its own committed change.
    pub(super) async fn await_known(&self, has_seen: impl Fn(&crate::Known) -> bool) {
        let mut known = self.watch_known();
        let seen = known.wait_for(|known| has_seen(known));
        let _ = tokio::time::timeout(std::time::Duration::from_secs(5), seen).await;
    }
}
