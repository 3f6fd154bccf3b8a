//! Joins through a node or a witness, for clusters in which no control member is reachable from outside.
//!
//! Such a member admits nobody, and must not see a ticket's secret. It copies the join stream to a control member, with
//! which the joining member runs TLS.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use foundation::task;
use futures_util::future::BoxFuture;
use revoada_core::{Class, MemberId};
use revoada_mesh::quic::{JOIN_BYTES_MAX, JOIN_DEADLINE, JOIN_TUNNEL_BYTE, accept_join_tunnel};
use revoada_mesh::{Identity, MeshStream, StreamClass};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, copy_bidirectional};
use tokio::sync::{Semaphore, mpsc};

use crate::member::Shared;
use crate::rpc::{JoinPeer, PeerStream};

/// Maximum number of tunnels that a member passes on or answers at once.
const TUNNELS_MAX: usize = 32;

const BUFFER_BYTES: usize = 16 * 1024;

/// The way into this member's join server.
pub(crate) struct Joins {
    pub(super) server: OnceLock<mpsc::Sender<PeerStream<JoinPeer>>>,
    tunnels: Arc<Semaphore>,
}

impl Default for Joins {
    fn default() -> Self {
        Self {
            server: OnceLock::new(),
            tunnels: Arc::new(Semaphore::new(TUNNELS_MAX)),
        }
    }
}

impl Joins {
    pub(crate) async fn serve(&self, stream: MeshStream, peer: JoinPeer) -> io::Result<()> {
        let stopped = || io::Error::other("this member serves no joins");
        let server = self.server.get().ok_or_else(stopped)?;
        server.send(PeerStream::new(stream, peer)).await.map_err(|_| stopped())
    }
}

impl Shared {
    /// Handles a join stream on a node or a witness.
    pub(super) fn pass_join_on(self: &Arc<Self>, stream: MeshStream, peer: JoinPeer) {
        let shared = Arc::clone(self);
        self.run_tunnel(Box::pin(async move {
            let mut stream = BufReader::new(stream);
            if stream.fill_buf().await?.first() != Some(&JOIN_TUNNEL_BYTE) {
                return shared.joins.serve(MeshStream::new(stream), peer).await;
            }
            for control in shared.live_control_members() {
                if let Ok(mut onward) = shared.mesh.open(control, StreamClass::Tunnel).await {
                    return copy_bidirectional(&mut MeshStream::new(stream), &mut onward)
                        .await
                        .map(drop);
                }
            }
            Err(io::Error::other("no control member is reachable"))
        }));
    }

    /// Returns whether a stream carries a join. Nodes and witnesses have no other use for the class `Tunnel`.
    pub(in crate::member) fn is_join_tunnel(&self, peer: &MemberId, class: StreamClass) -> bool {
        let class_of = |id| self.trust.membership_view().chain().class(id);
        class == StreamClass::Tunnel
            && matches!(class_of(peer), Some(Class::Node | Class::Witness))
            && class_of(&self.me) == Some(Class::Control)
    }

    /// Serves a join that a node or a witness has passed on. It gets no more rights than a stranger's join connection.
    pub(in crate::member) fn answer_join_tunnel(self: &Arc<Self>, stream: MeshStream) {
        let shared = Arc::clone(self);
        self.run_tunnel(Box::pin(async move {
            let identity = Identity::from_secret(shared.options.key.expose_bytes());
            let (read, write) = tokio::io::split(stream);
            let limited = MeshStream::new(tokio::io::join(read.take(JOIN_BYTES_MAX), write));
            let (member, mut stream) = accept_join_tunnel(&identity, limited).await?;
            // The copy ends the server's session at the deadline.
            let (near, far) = tokio::io::duplex(BUFFER_BYTES);
            let remote = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
            shared
                .joins
                .serve(MeshStream::new(far), JoinPeer { member, remote })
                .await?;
            copy_bidirectional(&mut stream, &mut MeshStream::new(near))
                .await
                .map(drop)
        }));
    }

    fn run_tunnel(self: &Arc<Self>, tunnel: BoxFuture<'static, io::Result<()>>) {
        let Ok(permit) = Arc::clone(&self.joins.tunnels).try_acquire_owned() else {
            return tracing::debug!("dropped a join stream: too many tunnels");
        };
        let stop = self.stop.clone();
        self.run(task::isolated("join tunnel", async move {
            if let Some(Ok(Err(error))) = stop
                .run_until_cancelled(tokio::time::timeout(JOIN_DEADLINE, tunnel))
                .await
            {
                tracing::debug!(%error, "failed to carry a join tunnel");
            }
            drop(permit);
        }));
    }

    /// Returns the control members that answer tunnels. Replicas come first, because their admission is sealed. Older
    /// members precede newer ones, which a truncated chain may not admit.
    fn live_control_members(&self) -> Vec<MemberId> {
        let membership = self.trust.membership_view();
        let mut members = Vec::from_iter(self.live_members());
        members.retain(|id| membership.chain().class(id) == Some(Class::Control));
        let since_block = |id: &MemberId| membership.chain().member(id).map(|member| member.since_block);
        members.sort_by_key(|id| (!membership.config().contains(id), since_block(id)));
        members
    }
}
