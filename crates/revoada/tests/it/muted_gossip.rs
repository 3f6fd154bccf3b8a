//! A mesh that can drop incoming gossip while Raft keeps working.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use revoada_core::MemberId;
use revoada_mesh::{IncomingStream, Mesh, MeshError, MeshStream, PeerStatus, StreamClass};
use tokio::time::Instant;

tokio::task_local! {
    /// Members that are started in its scope receive no gossip while it is true.
    pub static MUTED: Arc<AtomicBool>;
}

/// Wraps `mesh` if called in the scope of [`MUTED`].
pub(crate) fn wrap(mesh: Arc<dyn Mesh>) -> Arc<dyn Mesh> {
    match MUTED.try_with(Arc::clone) {
        Ok(muted) => Arc::new(MutedGossip { mesh, muted }),
        Err(_) => mesh,
    }
}

struct MutedGossip {
    mesh: Arc<dyn Mesh>,
    muted: Arc<AtomicBool>,
}

#[async_trait::async_trait]
impl Mesh for MutedGossip {
    async fn gossip_recv(&self) -> Option<(MemberId, Bytes)> {
        loop {
            let message = self.mesh.gossip_recv().await?;
            if !self.muted.load(Ordering::Relaxed) {
                return Some(message);
            }
        }
    }

    fn me(&self) -> MemberId {
        self.mesh.me()
    }

    async fn open(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError> {
        self.mesh.open(peer, class).await
    }

    async fn accept(&self) -> Option<IncomingStream> {
        self.mesh.accept().await
    }

    async fn gossip_send(&self, peer: MemberId, message: Bytes) -> Result<(), MeshError> {
        self.mesh.gossip_send(peer, message).await
    }

    fn peers(&self) -> Vec<PeerStatus> {
        self.mesh.peers()
    }

    fn update_addresses(&self, peer: MemberId, addresses: Vec<SocketAddr>) {
        self.mesh.update_addresses(peer, addresses);
    }

    fn reset_backoff(&self, peer: MemberId) {
        self.mesh.reset_backoff(peer);
    }

    fn probe(&self, peer: MemberId) {
        self.mesh.probe(peer);
    }

    fn crashed_at(&self, peer: MemberId) -> Option<Instant> {
        self.mesh.crashed_at(peer)
    }

    fn shut_down_at(&self, peer: MemberId) -> Option<Instant> {
        self.mesh.shut_down_at(peer)
    }
}
