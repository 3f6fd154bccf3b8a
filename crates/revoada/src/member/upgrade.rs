//! Proposals that raise the format level or the application's version, and record the steps of an upgrade.

use std::time::Duration;

use futures_util::future::BoxFuture;
use revoada_core::chain::{ApplicationConfig, UpgradeStep};
use revoada_core::command::MeshCommand;
use revoada_core::release::{ReleaseHistory, ReleaseRecord};
use revoada_core::{Class, format};

use super::{AdminError, Member};
use crate::gossip::PeerState;

/// Time limit for saving changed release keys.
const SAVE_DEADLINE: Duration = Duration::from_secs(20);

/// Time for a member that has just joined or restarted to appear in gossip.
const FIRST_HEARTBEAT_WAIT: Duration = Duration::from_secs(3);

/// Interval between attempts to raise the format level to the base.
const BASE_LEVEL_RETRY: Duration = Duration::from_secs(1);

/// Treatment of members that are down when the format level is raised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AbsentMembers {
    /// A member may be down if its last heartbeat shows that it supports the level.
    TrustLastHeartbeat,
    /// Like [`Self::TrustLastHeartbeat`], and the other absent members are drained. They may return with a binary that
    /// cannot apply the new log entries, which must not hold a replica.
    Drain,
}

/// A member's effect on raising the format level.
#[derive(Debug, PartialEq, Eq)]
enum Support {
    Supports,
    /// It is alive and runs this older version.
    TooOld(String),
    /// It is down, and not known to support the level.
    Absent,
}

impl Support {
    /// Returns what the member with this name lacks, and the ways out.
    fn obstacle(&self, name: &str) -> Option<String> {
        match self {
            Self::Supports => None,
            Self::TooOld(version) => Some(format!(
                "{name} runs engenho {version}: install this version there first, or run \
                 `engenho expel {name} --disk-is-safe`"
            )),
            Self::Absent => Some(format!(
                "{name} does not answer: start it with this version, run `engenho expel {name}` if it is gone or \
                 stolen, or run `engenho upgrade finalize --force` to go on without it"
            )),
        }
    }
}

fn support(peer: Option<&PeerState>, level: u32) -> Support {
    match peer.map(|peer| (peer, peer.liveness.is_alive(), peer.heartbeat.levels.contains(level))) {
        Some((_, _, true)) => Support::Supports,
        Some((peer, true, false)) => Support::TooOld(peer.announcement.version.clone()),
        _ => Support::Absent,
    }
}

impl Member {
    /// Returns the cluster's format level.
    pub fn level(&self) -> u32 {
        self.membership_view().state().level()
    }

    /// Raises the format level of older data to [`format::BASE`], as soon as every member supports it. Completes then.
    ///
    /// Every control member runs this, because a leader of 0.4.0 does not.
    pub fn reach_base_level(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut last_error = String::new();
            while !format::has_base(self.level()) {
                if self.require_control().is_ok() {
                    let raised = self.raise_level_to(format::BASE, AbsentMembers::TrustLastHeartbeat);
                    match raised.await.map_err(|error| error.to_string()) {
                        Ok(level) => tracing::info!(level, "raised the format level"),
                        Err(error) if error == last_error => {}
                        Err(error) => {
                            tracing::warn!(error, "failed to raise the format level; retrying");
                            last_error = error;
                        }
                    }
                }
                self.tick(BASE_LEVEL_RETRY).await;
            }
        })
    }

    /// Returns the reason that the cluster is below [`format::BASE`], with the way out. `None` if it is not.
    pub fn base_level_obstacle(&self) -> Option<String> {
        let membership = self.membership_view();
        let level = membership.state().level();
        if format::has_base(level) {
            return None;
        }
        let peer_states = self.watch_peer_states().borrow().clone();
        let mut others = membership.chain().admitted().iter().filter(|(id, _)| **id != self.id());
        let obstacle =
            others.find_map(|(id, member)| support(peer_states.get(id), format::BASE).obstacle(&member.name));
        Some(format!(
            "the cluster is at format level {level}, and rises to {} by itself {}",
            format::BASE,
            match obstacle {
                Some(obstacle) => format!("once every member can, but {obstacle}"),
                None => "as soon as it has a quorum".to_owned(),
            }
        ))
    }

    /// Fails while the cluster is below [`format::BASE`]. Waits briefly, because the level rises just after a start.
    pub fn require_base_level(&self) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async move {
            self.await_view(|view| format::has_base(view.state().level())).await;
            match self.base_level_obstacle() {
                Some(obstacle) => Err(AdminError::Refused(format!(
                    "this needs a higher format level: {obstacle}"
                ))),
                None => Ok(()),
            }
        })
    }

    /// Raises the format level to `level` or the highest that this build supports, and returns it. Every member has to
    /// support it, workers too: they store the chain. `absent` says how to treat members that are down.
    pub fn raise_level_to(&self, level: u32, absent: AbsentMembers) -> BoxFuture<'_, Result<u32, AdminError>> {
        // Boxed, because the nested futures of its callers would exceed the compiler's depth limit.
        Box::pin(self.check_and_raise_level(level, absent))
    }

    async fn check_and_raise_level(&self, level: u32, absent: AbsentMembers) -> Result<u32, AdminError> {
        let (membership, level) = (self.membership_view(), level.min(self.shared.options.levels.max));
        if membership.state().level() >= level {
            return Ok(membership.state().level());
        }
        self.require_control()?;
        let others = || membership.chain().admitted().iter().filter(|(id, _)| **id != self.id());
        let mut peers = self.watch_peer_states();
        let all_alive =
            peers.wait_for(|peers| others().all(|(id, _)| peers.get(id).is_some_and(|peer| peer.liveness.is_alive())));
        let _ = tokio::time::timeout(FIRST_HEARTBEAT_WAIT, all_alive).await;
        let peer_states = peers.borrow().clone();
        let mut to_drain = Vec::new();
        for (id, member) in others() {
            #[cfg(feature = "mutations")]
            if sim_mutation::is("raise-level-early") {
                continue;
            }
            let support = support(peer_states.get(id), level);
            if support == Support::Absent && absent == AbsentMembers::Drain {
                to_drain.push(*id);
            } else if let Some(obstacle) = support.obstacle(&member.name) {
                return Err(AdminError::Refused(format!(
                    "the format level cannot be raised to {level}, because {obstacle}"
                )));
            }
        }
        for id in to_drain {
            self.drain(id, "it was down when the format level was raised").await?;
        }
        // From level 3 on, a witness's entries are rejected, including those that it has not replicated yet.
        let leader = self.shared.leader_hint();
        if leader.is_some_and(|leader| membership.chain().class(&leader) == Some(Class::Witness)) {
            return Err(AdminError::Refused(format!(
                "the format level cannot be raised to {level} while a witness leads: try again in a moment"
            )));
        }
        self.record_level(level).await.map(|()| level)
    }

    /// Sets the format level of a cluster that this member has just founded. Call it before serving joins. Does nothing
    /// once the cluster has another member.
    pub fn set_initial_level(&self, level: u32) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async move {
            let membership = self.membership_view();
            match membership.members() == [self.id()] && membership.state().level() < level {
                true => self.record_level(level).await,
                false => Ok(()),
            }
        })
    }

    /// Raises the format level without checking that the members support it.
    pub(super) async fn record_level(&self, level: u32) -> Result<(), AdminError> {
        if !self.shared.options.levels.contains(level) {
            let message = format!("this build does not support format level {level}: install a newer engenho");
            return Err(AdminError::Refused(message));
        }
        self.shared.admin(MeshCommand::RaiseLevel { level }).await?;
        self.await_view(|membership| membership.state().level() >= level).await;
        Ok(())
    }

    /// Appends a higher version of the application to the chain. The caller checks that the members support it.
    pub fn raise_application(
        &self,
        config: ApplicationConfig,
        reason: String,
    ) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async move {
            self.require_control()?;
            self.require_base_level().await?;
            let version = config.version;
            self.shared
                .admin(MeshCommand::RaiseApplication { config, reason })
                .await?;
            self.await_view(|view| view.state().application().is_some_and(|seen| seen.version >= version))
                .await;
            Ok(())
        })
    }

    /// Appends a change of the release keys, or the approval of an upgrade, to the chain. See [`ReleaseRecord::encode`] for
    /// `version`.
    pub fn record_release(
        &self,
        record: ReleaseRecord,
        version: u32,
        reason: String,
    ) -> BoxFuture<'_, Result<(), AdminError>> {
        Box::pin(async move {
            self.require_control()?;
            self.require_base_level().await?;
            let config = record.encode(version);
            self.shared
                .admin(MeshCommand::RaiseApplication { config, reason })
                .await?;
            if let ReleaseRecord::Keys { added, removed } = record {
                let has_keys = |view: &crate::MembershipView| {
                    let history = ReleaseHistory::of(view.state().blocks());
                    history.keys_after(&added, &removed) == history.keys()
                };
                self.await_view(has_keys).await;
                let unsaved = |cause: &str| {
                    AdminError::Refused(format!(
                        "the cluster's release keys were changed, but this member has not saved them ({cause}): do not \
                         install a binary on it until `engenho status` there shows it as healthy and without a warning"
                    ))
                };
                if !has_keys(&self.membership_view()) {
                    return Err(unsaved("it lags behind"));
                }
                // Installers read the keys from the member file, which is otherwise written after a delay.
                match tokio::time::timeout(SAVE_DEADLINE, self.shared.trust.save_unblocked()).await {
                    Ok(Some(saved)) => saved.map_err(|error| unsaved(&error.to_string()))?,
                    Ok(None) => return Err(unsaved("it is stopping")),
                    Err(_) => return Err(unsaved("its disk does not respond")),
                }
            }
            Ok(())
        })
    }

    /// Appends a step of an upgrade to the chain.
    pub async fn record_upgrade(&self, step: UpgradeStep, reason: &str) -> Result<(), AdminError> {
        let membership = self.membership_view();
        let (reason, before) = (reason.to_owned(), membership.state().rollout());
        self.shared.admin(MeshCommand::Upgrade { step, reason }).await?;
        self.await_view(|membership| membership.state().rollout() != before)
            .await;
        Ok(())
    }

    /// Waits briefly until this member's membership view shows its own committed change.
    pub(super) async fn await_view(&self, has_seen: impl Fn(&crate::MembershipView) -> bool) {
        let mut membership = self.watch_membership_view();
        let seen = membership.wait_for(|membership| has_seen(membership));
        let _ = tokio::time::timeout(Duration::from_secs(5), seen).await;
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::view::Liveness;

    use super::*;

    #[test]
    fn absent_member_counts_only_by_its_last_heartbeat() {
        let peer = |liveness, levels| PeerState {
            liveness,
            heartbeat_ms: 0,
            announcement: Default::default(),
            heartbeat: crate::HeartbeatPayload {
                levels,
                ..Default::default()
            },
        };
        let level = format::SUPPORTED.max;
        let current = peer(Liveness::Unknown, format::SUPPORTED);
        assert_eq!(support(Some(&current), level), Support::Supports);
        let old = peer(Liveness::Unknown, format::Levels::default());
        assert_eq!(support(Some(&old), level), Support::Absent);
        assert_eq!(support(None, level), Support::Absent);
    }
}
