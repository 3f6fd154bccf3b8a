//! Join over the QUIC mesh: the dialler for joining members, the listener that serves them, and invitations.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use foundation::task;
use futures_util::FutureExt;
use futures_util::future::select_ok;
use revoada_core::MemberId;
use revoada_core::key::SecretKey;
use revoada_core::ticket::Ticket;
use revoada_mesh::quic::JoinListener;
use revoada_mesh::{Identity, MeshStream, QuicMesh, connect_join};

use crate::member::{JoinDialer, Member};
use crate::rpc::JoinPeer;

const RESOLVE_DEADLINE: Duration = Duration::from_secs(8);

/// Pause between two calls to an invited machine.
const CALL_PAUSE: Duration = Duration::from_secs(2);

/// Dials join connections over QUIC, resolving host names.
#[derive(Debug, Clone, Copy, Default)]
pub struct QuicJoinDialer;

#[async_trait::async_trait]
impl JoinDialer for QuicJoinDialer {
    async fn dial(&self, address: &str, key: &SecretKey) -> Result<(MemberId, MeshStream), String> {
        let identity = Identity::from_secret(key.expose_bytes());
        let mut last = format!("{address} has no address");
        for candidate in self.resolve(address).await? {
            match connect_join(&identity, candidate, None).await {
                Ok(joined) => return Ok(joined),
                Err(error) => last = error.to_string(),
            }
        }
        Err(last)
    }

    async fn resolve(&self, address: &str) -> Result<Vec<SocketAddr>, String> {
        match tokio::time::timeout(RESOLVE_DEADLINE, tokio::net::lookup_host(address)).await {
            Ok(Ok(found)) => Ok(found.take(4).collect()),
            Ok(Err(error)) => Err(format!("{address}: {error}")),
            Err(_) => Err(format!("{address}: the DNS lookup timed out")),
        }
    }
}

/// Takes the place of the dialler for a ticket that [is an invitation](is_invitation): waits for the issuer's call.
#[derive(Debug)]
pub struct Invited<'a> {
    listener: &'a JoinListener,
    issuer: MemberId,
}

impl<'a> Invited<'a> {
    /// Expects the ticket's issuer at `listener`.
    pub fn new(listener: &'a JoinListener, ticket: &Ticket) -> Self {
        Self {
            listener,
            issuer: ticket.issuer,
        }
    }
}

#[async_trait::async_trait]
impl JoinDialer for Invited<'_> {
    async fn dial(&self, _: &str, _: &SecretKey) -> Result<(MemberId, MeshStream), String> {
        let stream = self
            .listener
            .accept(self.issuer)
            .await
            .ok_or("the listener was closed")?;
        Ok((self.issuer, stream))
    }
}

/// Returns whether the ticket's issuer dials the joining member. Such a ticket has only the unspecified address.
pub fn is_invitation(ticket: &Ticket) -> bool {
    matches!(&ticket.addresses[..], [only] if only.parse().is_ok_and(|only: SocketAddr| only.ip().is_unspecified()))
}

/// Turns a ticket of `member` into an invitation, for a machine that cannot reach the cluster. The member dials
/// `addresses` until that machine has joined, the ticket is no longer valid, or the member stops.
pub fn invite(member: &Member, ticket: &mut Ticket, addresses: Vec<SocketAddr>) {
    let Some(port) = addresses.first().map(SocketAddr::port) else {
        return;
    };
    let any = if addresses.iter().all(SocketAddr::is_ipv6) {
        "[::]"
    } else {
        "0.0.0.0"
    };
    ticket.addresses = vec![format!("{any}:{port}")];
    let calling = member
        .stop_token()
        .run_until_cancelled_owned(call(member.clone(), ticket.clone(), addresses));
    member.run(task::isolated("invitation", async { calling.await.unwrap_or(()) }));
}

async fn call(member: Member, ticket: Ticket, addresses: Vec<SocketAddr>) {
    let (shared, identity) = (&member.shared, Identity::from_secret(member.key().expose_bytes()));
    let mut answered: Option<JoinPeer> = None;
    // A ticket without a block may reach this member's view a little later.
    let mut was_valid = false;
    while shared.unix_ms() < ticket.expires_ms {
        let membership = member.membership_view();
        let is_valid = membership
            .state()
            .tickets(shared.unix_ms())
            .iter()
            .any(|valid| valid.id == ticket.secret_hash());
        was_valid |= is_valid;
        match answered.filter(|peer| membership.chain().member(&peer.member).is_some()) {
            Some(peer) if member.links().iter().any(|link| link.member == peer.member) => return,
            // The calls go on, because the response may have been lost.
            Some(peer) => {
                shared.mesh.update_addresses(peer.member, vec![peer.remote]);
                shared.mesh.reset_backoff(peer.member);
            }
            None if was_valid && !is_valid => return,
            None => {}
        }
        let dial = |remote: &SocketAddr| {
            let (identity, remote) = (&identity, *remote);
            async move {
                connect_join(identity, remote, None)
                    .await
                    .map(|(member, stream)| (JoinPeer { member, remote }, stream))
            }
            .boxed()
        };
        let dials: Vec<_> = addresses.iter().map(dial).collect();
        if let Ok(((peer, stream), _)) = select_ok(dials).await {
            answered = Some(peer);
            // Fails only while the member stops.
            let _ = shared.joins.serve(stream, peer).await;
        }
        tokio::time::sleep(CALL_PAUSE).await;
    }
}

/// Passes incoming join streams to the member until the member or the mesh stops.
pub fn serve_joins(member: &Member, mesh: Arc<QuicMesh>, version: &str) {
    member.serve_joins(version, move || {
        let mesh = Arc::clone(&mesh);
        async move { mesh.join_accept().await }
    });
}
