//! Expulsion of a member whose disk may be in unknown hands, and the revocation of its [`Exposure`].

use std::time::Duration;

use futures_util::future::BoxFuture;
use revoada_core::MemberId;
use revoada_core::chain::AccessChange;
use revoada_core::rotation::{KeyKinds, Step};

use super::{AdminError, Member};
use crate::exposure::{Exposure, REASON_PREFIX, keys_at_expulsion};
use crate::membership::MembershipView;

/// Reason of the blocks that end exposed credentials.
const REASON: &str = "an expelled member may have had it";

/// Delay after a failure.
const RETRY: Duration = Duration::from_secs(2);

impl Member {
    /// Like [`Member::expel`], and has the leader end the member's [`Exposure`]. Returns the keys that are rotated, once
    /// the tickets are revoked and the rotation has begun.
    pub fn expel_and_revoke<'a>(
        &'a self,
        member: MemberId,
        reason: &'a str,
    ) -> BoxFuture<'a, Result<KeyKinds, AdminError>> {
        Box::pin(async move {
            // Without blocks for tickets, the leader could not tell the earlier ones from the later.
            if !self.records_access() {
                self.revoke_tickets().await?;
            }
            self.expel(member, &format!("{REASON_PREFIX}{reason}")).await?;
            self.await_view(|view| self.next_revocation(view).is_none()).await;
            // During an upgrade, the leader may run a release that leaves this undone.
            self.revoke_exposed().await.map_err(|error| {
                AdminError::Refused(format!(
                    "the member is expelled, but the credentials that it had stay valid until the leader can revoke \
                     them, because {error}"
                ))
            })?;
            Ok(keys_at_expulsion(self.membership_view().state(), &member))
        })
    }

    /// Returns the credentials of expelled members that are still valid.
    pub fn exposure(&self) -> Exposure {
        Exposure::of(self.membership_view().state(), self.shared.unix_ms())
    }

    /// Ends exposed credentials while this member is the leader. Runs until it is dropped or the member stops.
    pub fn follow_expulsions(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut leadership = self.watch_leadership();
            let mut view = self.watch_membership_view();
            let mut last_error = String::new();
            loop {
                view.mark_unchanged();
                let is_leader = leadership.borrow_and_update().is_some();
                if is_leader && let Err(error) = self.revoke_exposed().await {
                    let error = error.to_string();
                    if std::mem::replace(&mut last_error, error.clone()) != error {
                        tracing::warn!(
                            error,
                            "failed to revoke the credentials of an expelled member; retrying"
                        );
                    }
                    self.tick(RETRY).await;
                    continue;
                }
                let changed = tokio::select! {
                    changed = leadership.changed() => changed,
                    changed = view.changed() => changed,
                };
                if changed.is_err() {
                    return;
                }
            }
        })
    }

    /// Returns the next change that the exposure needs. A rotation in progress is hurried first, because the expelled member
    /// may have its new keys too.
    fn next_revocation(&self, view: &MembershipView) -> Option<AccessChange> {
        let exposure = Exposure::of(view.state(), self.shared.unix_ms());
        if let Some(&ticket) = exposure.tickets.first() {
            return Some(AccessChange::TicketRevoked { ticket });
        }
        if !exposure.has_keys() {
            return None;
        }
        let step = match view.state().rotations().under_way() {
            None => Step::Request {
                keys: exposure.keys,
                grace_s: 0,
            },
            Some(rotation) if rotation.grace_s > 0 => Step::Finish,
            Some(_) => return None,
        };
        Some(AccessChange::KeyRotation { step })
    }

    async fn revoke_exposed(&self) -> Result<(), AdminError> {
        while let Some(change) = self.next_revocation(&self.membership_view()) {
            let recorded = self.change_access(change.clone(), REASON).await;
            // Another member may have made the same change.
            if self.next_revocation(&self.membership_view()) == Some(change) {
                recorded?;
                return Err(AdminError::Refused("this member is behind the leader".to_owned()));
            }
        }
        Ok(())
    }
}
