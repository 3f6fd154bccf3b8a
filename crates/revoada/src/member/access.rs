//! Access changes: tickets, member classes and certificates.

use revoada_core::chain::{AccessChange, Block, Event};
use revoada_core::command::MeshCommand;
use revoada_core::join_secret::{JoinSecret, Registration};
use revoada_core::ticket::{Ticket, new_secret};
use revoada_core::{Class, Hash32, format};

use super::{AdminError, Member};

impl Member {
    /// Returns this member's class, or `None` if it is no longer admitted.
    pub fn class(&self) -> Option<Class> {
        self.membership_view().chain().class(&self.id())
    }

    /// Fails on a node or a witness, with a message for the operator.
    pub fn require_control(&self) -> Result<(), AdminError> {
        self.shared.require_control()
    }

    /// Returns whether the cluster's format level has blocks for access changes.
    pub fn records_access(&self) -> bool {
        format::records_access(self.level())
    }

    /// Appends an access change to the chain. A revocation does not wait for a format level that it does not need.
    pub async fn change_access(&self, change: AccessChange, reason: &str) -> Result<(), AdminError> {
        self.require_control()?;
        if self.level() < change.level() {
            self.require_base_level().await?;
        }
        // A replica of 0.4.0 would stop at the entry.
        if self.level() < change.level() {
            let message = "the cluster's format level is too low for this: run `engenho upgrade finalize`";
            return Err(AdminError::Refused(message.to_owned()));
        }
        let (reason, height) = (reason.to_owned(), self.membership_view().chain().height());
        self.shared
            .admin(MeshCommand::Access {
                change: change.clone(),
                reason,
            })
            .await?;
        self.await_view(|membership| {
            let is_it =
                |block: &Block| matches!(&block.event, Event::Access { change: recorded, .. } if *recorded == change);
            membership.state().blocks().iter().skip(height as usize).any(is_it)
        })
        .await;
        Ok(())
    }

    /// Issues a ticket that admits `uses` members of a class until `expires_ms` (milliseconds since the Unix
    /// epoch).
    ///
    /// `reason` is recorded in the ticket's block, if the format level has one.
    pub async fn issue_ticket(
        &self,
        class: Class,
        expires_ms: u64,
        uses: u32,
        reason: &str,
    ) -> Result<Ticket, AdminError> {
        let witness = class == Class::Witness;
        let ticket = Ticket {
            cluster: self.shared.cluster,
            issuer: self.shared.me,
            addresses: self.ticket_addresses(),
            secret: new_secret(&self.shared.me, &*self.shared.options.entropy),
            expires_ms,
            witness,
            anchor: None,
        };
        ticket
            .validate()
            .map_err(|error| AdminError::Refused(error.to_string()))?;
        let secret_hash = ticket.secret_hash();
        if class == Class::Node || self.records_access() {
            self.change_access(
                AccessChange::TicketIssued {
                    ticket: secret_hash,
                    class,
                    expires_ms,
                    uses,
                },
                reason,
            )
            .await?;
        } else {
            self.shared
                .admin(MeshCommand::IssueTicket {
                    secret_hash,
                    expires_ms,
                    uses,
                    witness,
                })
                .await?;
        }
        let anchor = self.anchor_of(secret_hash)?;
        Ok(Ticket { anchor, ..ticket })
    }

    /// Returns the hash of the block that issued a ticket, if the format level has anchors. No other block will do: an
    /// earlier one may precede an expulsion, and a later one may be withheld from the ticket's holder.
    fn anchor_of(&self, ticket: Hash32) -> Result<Option<Hash32>, AdminError> {
        let view = self.membership_view();
        if !format::has_custody(view.state().level()) {
            return Ok(None);
        }
        match view.issuing_block(&|issued| *issued == ticket) {
            Some(block) => Ok(Some(block.hash())),
            None => Err(AdminError::Refused(
                "this member is too far behind the leader to issue a ticket: try again, or use another control member"
                    .to_owned(),
            )),
        }
    }

    /// Records a join secret. Does nothing if it is recorded already, and fails if it was revoked.
    pub async fn add_join_secret(&self, registration: &Registration, reason: &str) -> Result<(), AdminError> {
        self.require_control()?;
        if registration.cluster != self.cluster() {
            let message = "the join secret was prepared for another cluster: check the kubeconfig's server";
            return Err(AdminError::Refused(message.to_owned()));
        }
        self.require_base_level().await?;
        // After a restore, the chain may have the revocation of a secret that it has never had.
        if crate::superseded::revokes(self.membership_view().state().blocks(), registration.id) {
            let message = "this join secret was revoked for good: run `engenho join-secret generate`";
            return Err(AdminError::Refused(message.to_owned()));
        }
        let (change, reason) = registration.change(reason);
        self.shared.admin(MeshCommand::Access { change, reason }).await?;
        self.await_view(|view| view.state().join_secret(&registration.id).is_some())
            .await;
        Ok(())
    }

    /// Records `secret` if this member has created the cluster from it, and the chain has never had it. Call it at each
    /// start, after the format level is set and before serving joins: a crash may have come between the two steps.
    pub async fn add_founding_secret(&self, secret: &JoinSecret) -> Result<(), AdminError> {
        let view = self.membership_view();
        if view.members() != [self.id()]
            || !secret.has_founded(view.chain().genesis_block())
            || view.state().join_secret(&secret.id()).is_some()
        {
            return Ok(());
        }
        self.set_initial_level(format::BASE).await?;
        let registration = secret.registration(self.cluster());
        self.add_join_secret(&registration, "the cluster was created from it")
            .await
    }

    /// Revokes all tickets.
    pub async fn revoke_tickets(&self) -> Result<(), AdminError> {
        self.shared.admin(MeshCommand::RevokeTickets).await.map(|_| ())
    }
}
