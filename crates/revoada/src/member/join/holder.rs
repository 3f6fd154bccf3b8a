//! Authentication of ticket holders on join connections.
//!
//! A joining member needs the chain before it can trust its peer with the secret. So it first sends a tag, which is keyed
//! with the secret's hash and covers the TLS keys of both sides. Its receiver can neither join with it nor replay it.

use std::time::Duration;

use bytes::Bytes;
use revoada_core::ticket::Ticket;
use revoada_core::{Hash32, MemberId};
use tonic::Status;

use crate::member::Shared;
use crate::membership::MembershipView;
use crate::rpc::pb;

const TAG_CONTEXT: &str = "engenho 2027 join tag v1";

/// Time that a new ticket may take to reach this member's view.
const VIEW_DEADLINE: Duration = Duration::from_secs(2);

/// The refusal of a caller without a valid ticket.
pub(super) const INVALID_TICKET: &str = "the ticket has expired, is used up or was revoked, or its issuer is no control \
    member any more: make a new one with `engenho ticket`";

const OUTDATED_VIEW: &str = "this member does not know the ticket, and has no quorum to ask";

/// The keys of a join connection.
#[derive(Clone, Copy)]
pub(super) struct Ends {
    pub caller: MemberId,
    pub responder: MemberId,
}

impl Ends {
    /// Returns the tag of a secret. Its type compares in constant time.
    fn tag(self, secret: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&blake3::derive_key(TAG_CONTEXT, secret));
        hasher.update(self.caller.as_bytes()).update(self.responder.as_bytes());
        hasher.finalize()
    }

    /// Returns a ticket holder's request for the chain.
    pub(super) fn request(self, ticket: &Ticket) -> pb::ProveRequest {
        pb::ProveRequest {
            ticket_tag: Bytes::copy_from_slice(self.tag(&ticket.secret_hash().0).as_bytes()),
            cluster_tag: Bytes::copy_from_slice(self.tag(ticket.cluster.as_bytes()).as_bytes()),
        }
    }
}

impl Shared {
    /// Checks that the caller may read the chain.
    pub(super) async fn authorize_proof(&self, caller: MemberId, request: &pb::ProveRequest) -> Result<(), Status> {
        let ends = Ends {
            caller,
            responder: self.me,
        };
        let membership = self.trust.membership_view();
        if request.ticket_tag.is_empty() {
            return match membership.chain().standing(&caller).is_admitted() {
                true => Ok(()),
                false => Err(Status::unauthenticated(
                    "engenho 0.3.0 and older can join only through the ticket's issuer: install the cluster's release",
                )),
            };
        }
        if ends.tag(membership.chain().cluster().as_bytes()) != request.cluster_tag[..] {
            return Err(Status::not_found("it is a member of another cluster"));
        }
        let is_held = |ticket: &Hash32| ends.tag(&ticket.0) == request.ticket_tag[..];
        self.require_holder(caller, &is_held)
            .await
            .map_err(|failure| match failure.outcome_unknown {
                true => Status::unavailable(failure.message),
                false => Status::permission_denied(failure.message),
            })
    }

    /// Checks that the caller holds a valid ticket, or is admitted: a join whose response was lost has spent its ticket.
    pub(super) async fn require_holder(
        &self,
        caller: MemberId,
        is_held: &(dyn Fn(&Hash32) -> bool + Sync),
    ) -> Result<(), pb::Failure> {
        let is_known = |membership: &MembershipView| {
            membership.chain().standing(&caller).is_admitted()
                || membership
                    .state()
                    .tickets(self.unix_ms())
                    .iter()
                    .any(|ticket| is_held(&ticket.id))
        };
        let mut watch = self.trust.watch();
        let known = async { watch.wait_for(|membership| is_known(membership)).await.is_ok() };
        if tokio::time::timeout(VIEW_DEADLINE, known).await.unwrap_or(false) {
            return Ok(());
        }
        let is_outdated =
            self.quorum_lost().is_some() || (self.running().is_some() && self.leaderless_for(VIEW_DEADLINE));
        Err(pb::Failure {
            message: if is_outdated { OUTDATED_VIEW } else { INVALID_TICKET }.into(),
            outcome_unknown: is_outdated,
        })
    }
}

#[cfg(test)]
mod tests {
    use revoada_core::key::SecretKey;

    use super::*;

    #[test]
    fn tag_is_valid_only_between_the_same_two_keys() {
        let id = |number: u8| SecretKey::from_bytes(&[number; 32]).member_id();
        let tag = |caller, responder, secret: u8| {
            Ends {
                caller: id(caller),
                responder: id(responder),
            }
            .tag(&[secret; 32])
        };
        for other in [tag(3, 2, 0), tag(1, 3, 0), tag(2, 1, 0), tag(1, 2, 1)] {
            assert_ne!(other, tag(1, 2, 0));
        }
    }
}
