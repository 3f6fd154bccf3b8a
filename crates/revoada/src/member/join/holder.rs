//! Authentication of ticket holders on join connections.
//!
//! A joining member needs the chain before it can trust its peer with the secret. So it first sends a tag, which is keyed
//! with the secret's hash and covers the TLS keys of both sides. Its receiver can neither join with it nor replay it.
//!
//! Members know those hashes, and a banned member can call with a new key. So a tag shows the chain only up to the first
//! expulsion or fencing after its ticket was issued. The holder of a join secret sends a signature instead, which no member
//! can make, and so sees the whole chain.

use std::time::Duration;

use bytes::Bytes;
use revoada_core::chain::{ChainError, ChainState};
use revoada_core::command::MeshCommand;
use revoada_core::consensus::LogPosition;
use revoada_core::join_secret::JoinSecret;
use revoada_core::state::{MeshOutcome, MeshRefusal};
use revoada_core::ticket::Ticket;
use revoada_core::{Hash32, MemberId};
use tonic::Status;

use super::refused;
use crate::member::Shared;
use crate::membership::MembershipView;
use crate::rpc::pb;

const TAG_CONTEXT: &str = "engenho 2027 join tag v1";

/// Time that a new ticket may take to reach this member's view.
const VIEW_DEADLINE: Duration = Duration::from_secs(2);

/// The refusal of a caller without a valid ticket.
pub(super) const INVALID_TICKET: &str = "the ticket has expired, is used up or was revoked, or its issuer is no control \
    member any more: make a new one with `engenho ticket`";

/// The refusal of a member that the truncated chain does not vouch for.
pub(super) const OLD_TICKET: &str = "a member was expelled or fenced after the ticket was issued, so the ticket works only \
    through members from before that: make a new one with `engenho ticket`";

/// The refusal of a caller that sends no tag. It prints this after "ADDRESS does not belong to the ticket's cluster ID: ".
const OLD_RELEASE: &str =
    "or it does, but it runs beside engenho 0.4.0 and later only: install the cluster's release here";

/// An authenticated caller.
enum Caller {
    /// An admitted key. A join whose response was lost has spent its ticket.
    Member,
    /// The holder of the valid ticket with this hash.
    Holder(Hash32),
}

/// The reason that a caller is not authenticated.
#[derive(Debug, thiserror::Error)]
enum Denial {
    /// The chain records the ticket, which is no longer valid.
    #[error("{INVALID_TICKET}")]
    Ended,
    #[error("{INVALID_TICKET}")]
    Unknown,
    #[error("this member does not know the ticket, and has no quorum to ask")]
    OutdatedView,
}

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
    pub(super) fn request(self, ticket: &Ticket, secret: Option<&JoinSecret>) -> pb::ProveRequest {
        pb::ProveRequest {
            ticket_tag: Bytes::copy_from_slice(self.tag(&ticket.secret_hash().0).as_bytes()),
            cluster_tag: Bytes::copy_from_slice(self.tag(ticket.cluster.as_bytes()).as_bytes()),
            secret_proof: secret.map(|secret| self.secret_proof(secret)),
        }
    }
}

impl Shared {
    /// Returns the part of the chain that the caller may read.
    pub(super) async fn proof(&self, caller: MemberId, request: &pb::ProveRequest) -> Result<pb::ProveReply, Status> {
        let caller = self.authorize_proof(caller, request).await?;
        let membership = self.trust.membership_view();
        let ban = match caller {
            Caller::Member => None,
            Caller::Holder(id) if membership.state().join_secret(&id).is_some() => None,
            Caller::Holder(ticket) => first_ban_after(&membership, ticket),
        };
        let truncated = ban.map(|ban| chain_before(&membership, ban)).transpose();
        let truncated = truncated.map_err(|error| Status::internal(error.to_string()))?;
        let chain = truncated.as_ref().unwrap_or(membership.chain());
        // The caller decides by this class whether to send its secret.
        if chain.class(&self.me) != membership.chain().class(&self.me) {
            return Err(Status::failed_precondition(OLD_TICKET));
        }
        let json = self.export_chain(membership.state(), chain).to_json();
        Ok(pb::ProveReply {
            bundle_json: json.map_err(|error| Status::internal(error.to_string()))?.into(),
            is_truncated: truncated.is_some(),
        })
    }

    async fn authorize_proof(&self, caller: MemberId, request: &pb::ProveRequest) -> Result<Caller, Status> {
        if request.ticket_tag.is_empty() {
            return match self.trust.membership_view().chain().standing(&caller).is_admitted() {
                true => Ok(Caller::Member),
                false => Err(Status::unauthenticated(OLD_RELEASE)),
            };
        }
        if !self.is_tag_of(caller, self.cluster.as_bytes(), &request.cluster_tag) {
            return Err(Status::not_found("it is a member of another cluster"));
        }
        let responder = self.me;
        let proven = Ends { caller, responder }.proven_secret(request.secret_proof.as_ref());
        // The id of a join secret is public, so a tag made from it proves nothing.
        let is_ticket = |id: &Hash32| self.trust.membership_view().state().join_secret(id).is_none();
        let is_held =
            |id: &Hash32| proven == Some(*id) || (self.is_tag_of(caller, &id.0, &request.ticket_tag) && is_ticket(id));
        self.authenticate(caller, &is_held)
            .await
            .map_err(|denial| match denial {
                Denial::OutdatedView => Status::unavailable(denial.to_string()),
                Denial::Ended | Denial::Unknown => Status::permission_denied(denial.to_string()),
            })
    }

    /// Checks a join's ticket against this member's view, so that an invalid one costs no log entry.
    pub(super) async fn authorize_join(
        &self,
        caller: MemberId,
        ticket: Hash32,
        cluster_tag: &[u8],
    ) -> Result<(), pb::Failure> {
        match self.authenticate(caller, &|valid| *valid == ticket).await {
            Ok(_) => Ok(()),
            Err(Denial::Ended) => Err(self.ended_ticket_refusal(caller, ticket)),
            Err(denial @ Denial::OutdatedView) if self.is_tag_of(caller, self.cluster.as_bytes(), cluster_tag) => {
                Err(pb::Failure {
                    message: denial.to_string(),
                    outcome_unknown: true,
                    conclusive: false,
                })
            }
            Err(_) => Err(unknown_ticket()),
        }
    }

    /// Returns the state machine's reason to refuse an ended ticket, from a dry run on a copy.
    fn ended_ticket_refusal(&self, member: MemberId, secret_hash: Hash32) -> pb::Failure {
        let command = MeshCommand::Admit {
            member,
            name: String::new(),
            witness: false,
            secret_hash,
        };
        let mut state = self.trust.membership_view().state().clone();
        match state.apply(LogPosition { index: 0, term: 0 }, self.unix_ms(), self.me, &command) {
            MeshOutcome::Refused(refusal) if refusal != MeshRefusal::TicketUnknown => refused(refusal.to_string()),
            _ => unknown_ticket(),
        }
    }

    fn is_tag_of(&self, caller: MemberId, secret: &[u8], tag: &[u8]) -> bool {
        let responder = self.me;
        Ends { caller, responder }.tag(secret) == *tag
    }

    /// Identifies the caller. Waits briefly for a ticket that this member's view does not have.
    async fn authenticate(
        &self,
        caller: MemberId,
        is_held: &(dyn Fn(&Hash32) -> bool + Sync),
    ) -> Result<Caller, Denial> {
        let mut watch = self.trust.watch();
        let deadline = tokio::time::Instant::now() + VIEW_DEADLINE;
        loop {
            let membership = watch.borrow_and_update().clone();
            if membership.chain().standing(&caller).is_admitted() {
                return Ok(Caller::Member);
            }
            let tickets = membership.state().tickets(self.unix_ms());
            if let Some(ticket) = tickets.iter().find(|ticket| is_held(&ticket.id)) {
                return Ok(Caller::Holder(ticket.id));
            }
            if membership.issuing_block(is_held).is_some() {
                return Err(Denial::Ended);
            }
            if !matches!(tokio::time::timeout_at(deadline, watch.changed()).await, Ok(Ok(()))) {
                break;
            }
        }
        match self.quorum_lost().is_some() || (self.running().is_some() && self.leaderless_for(VIEW_DEADLINE)) {
            true => Err(Denial::OutdatedView),
            false => Err(Denial::Unknown),
        }
    }
}

fn unknown_ticket() -> pb::Failure {
    pb::Failure {
        conclusive: false,
        ..refused(INVALID_TICKET)
    }
}

/// Returns the index of the first block that expelled or fenced a member after the ticket was issued.
fn first_ban_after(membership: &MembershipView, ticket: Hash32) -> Option<u64> {
    let issued = membership.issuing_block(&|issued| *issued == ticket)?.index;
    let chain = membership.chain();
    let bans = chain.expelled().values().chain(chain.fenced().values());
    bans.map(|ban| ban.block).filter(|ban| *ban > issued).min()
}

/// Replays the blocks that precede `index`.
fn chain_before(membership: &MembershipView, index: u64) -> Result<ChainState, ChainError> {
    let mut chain = ChainState::genesis(membership.chain().genesis_block().clone())?;
    for block in membership
        .state()
        .blocks()
        .iter()
        .take_while(|block| block.index < index)
    {
        chain.extend(block)?;
    }
    Ok(chain)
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
