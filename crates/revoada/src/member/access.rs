//! Access changes: tickets, member classes and certificates.

use revoada_core::chain::AccessChange;
use revoada_core::command::MeshCommand;
use revoada_core::ticket::{Ticket, new_secret};
use revoada_core::{Class, format};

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
        self.membership_view().state().level() >= format::CLASSES
    }

    /// Appends an access change to the chain, raising the format level first if necessary.
    pub async fn change_access(&self, change: AccessChange, reason: &str) -> Result<(), AdminError> {
        self.require_control()?;
        if self.membership_view().state().level() < change.level() {
            self.raise_level().await?;
        }
        let (reason, height) = (reason.to_owned(), self.membership_view().chain().height());
        self.shared
            .admin(MeshCommand::Access {
                change: change.clone(),
                reason,
            })
            .await?;
        self.await_view(|membership| {
            let is_it = |block: &revoada_core::chain::Block| {
                matches!(&block.event, revoada_core::chain::Event::Access { change: recorded, .. } if *recorded == change)
            };
            membership.state().blocks().iter().skip(height as usize).any(is_it)
        })
        .await;
        Ok(())
    }

    /// Issues a ticket that admits `uses` control members or witnesses until `expires_ms` (milliseconds since the Unix
    /// epoch).
    pub async fn issue_ticket(&self, expires_ms: u64, uses: u32, witness: bool) -> Result<Ticket, AdminError> {
        self.issue_ticket_for(Class::of_flag(witness), expires_ms, uses, "")
            .await
    }

    /// Issues a ticket for any class. `reason` is recorded in the ticket's block, if the format level has one.
    pub async fn issue_ticket_for(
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
        Ok(ticket)
    }

    /// Revokes all tickets.
    pub async fn revoke_tickets(&self) -> Result<(), AdminError> {
        self.shared.admin(MeshCommand::RevokeTickets).await.map(|_| ())
    }
}
