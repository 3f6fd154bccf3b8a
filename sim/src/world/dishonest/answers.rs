//! Forged responses to the requests of honest members.
//!
//! The Byzantine member neither acknowledges real entries nor grants votes. A voter that does both falsely can lose a
//! write regardless of any check by the others, a limit listed in docs/SECURITY.md.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use revoada::MembershipView;
use revoada_core::MemberId;
use revoada_core::command::MeshCommand;
use revoada_core::consensus::LogPosition;
use revoada_mesh::{IncomingStream, Mesh, MeshError, MeshStream, PeerStatus, StreamClass};
use tokio::time::timeout;

use super::wire::Field::Data;
use super::wire::{self, Head, LogId, Vote, envelope, message};
use super::{ByzantineMember, DEADLINE, HandshakeClaim};
use crate::world::mesh::SimMesh;

/// A log ID that is in no log.
const NOWHERE: LogId = (1 << 40, 1 << 40);

/// A mesh that routes incoming streams to the Byzantine code instead of the real member.
pub(super) struct Intercepted(pub Arc<ByzantineMember>, pub Arc<SimMesh>);

#[async_trait]
impl Mesh for Intercepted {
    fn me(&self) -> MemberId {
        self.1.me()
    }

    async fn open(&self, peer: MemberId, class: StreamClass) -> Result<MeshStream, MeshError> {
        // The real member would mistake the forged rejection for its own expulsion, and halt.
        if *self.0.greeting.lock() == HandshakeClaim::Expelled {
            return Err(MeshError::NoAddress { peer });
        }
        self.1.open(peer, class).await
    }

    async fn accept(&self) -> Option<IncomingStream> {
        loop {
            let incoming = self.1.accept().await?;
            tokio::spawn(serve(Arc::clone(&self.0), incoming));
        }
    }

    async fn gossip_send(&self, peer: MemberId, message: Bytes) -> Result<(), MeshError> {
        self.1.gossip_send(peer, message).await
    }

    async fn gossip_recv(&self) -> Option<(MemberId, Bytes)> {
        self.1.gossip_recv().await
    }

    fn peers(&self) -> Vec<PeerStatus> {
        self.1.peers()
    }

    fn update_addresses(&self, peer: MemberId, addresses: Vec<SocketAddr>) {
        self.1.update_addresses(peer, addresses);
    }

    fn reset_backoff(&self, peer: MemberId) {
        self.1.reset_backoff(peer);
    }
}

async fn serve(attacker: Arc<ByzantineMember>, IncomingStream { peer, stream, .. }: IncomingStream) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let attacker = Arc::clone(&attacker);
        async move {
            let (head, mut body) = request.into_parts();
            let first = timeout(DEADLINE / 5, body.frame()).await.ok().flatten();
            let asked = first.and_then(|frame| frame.ok()?.into_data().ok()).unwrap_or_default();
            attacker.learn(&format!("a request for {}", head.uri.path()), &asked);
            let method = head.uri.path().rsplit('.').next().unwrap_or_default();
            let answer = wire::frame(&attacker.answer(peer, method, &asked));
            let ok = HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from(0))]);
            let trailers = std::future::ready(Some(Ok(ok)));
            Ok::<_, Infallible>(Response::new(Full::new(answer).with_trailers(trailers)))
        }
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    // The connection ends when the link closes.
    let _ = server.serve_connection(TokioIo::new(stream), service).await;
}

impl ByzantineMember {
    /// Returns the response to `method`. Enums are encoded as the variant index followed by the fields.
    fn answer(&self, peer: MemberId, method: &str, asked: &[u8]) -> Vec<u8> {
        let turn = self.answers.fetch_add(1, Ordering::Relaxed) % 3;
        let asked = Head::of(asked).unwrap_or_default();
        // The highest possible term, with the caller as its elected leader.
        let highest: Vote = (u64::MAX, Some(peer), true);
        match (method, turn) {
            ("Raft/AppendOne", _) => {
                // An append request starts with the leader's term.
                if let Ok(term) = postcard::from_bytes(&asked.body) {
                    self.term.store(term, Ordering::Relaxed);
                }
                match turn {
                    0 => envelope(&(1_u32, Some(NOWHERE))),
                    _ => envelope(&(3_u32, highest)),
                }
            }
            ("Raft/Append", 0) => envelope(&(0_u32, Some(NOWHERE))),
            ("Raft/Append", 1) => envelope(&(1_u32, 0_u32, NOWHERE)),
            ("Raft/Append", _) => envelope(&(1_u32, 1_u32, highest)),
            ("Raft/Vote" | "Raft/PreVote", _) => envelope(&(highest, false, Some(NOWHERE))),
            ("Raft/OfferSnapshot", _) => envelope(&highest),
            ("Raft/TransferLeader", _) => envelope(&0_u32),
            ("Raft/ReadSnapshot" | "Peer/SignSeals", _) => message(&[Data(&[0xf0; 64])]),
            ("Raft/ReadEntries", _) => self.false_entries(peer, asked.number, turn),
            _ => {
                let trusted = self.incident(format!("{} called {method} on it", peer.short()));
                self.recorder.add(|record| record.byzantine.trusted.push(trusted));
                match method {
                    "Peer/Known" => message(&[Data(&envelope(&self.false_view()))]),
                    _ => Vec::new(),
                }
            }
        }
    }

    /// Returns a forged entry at `index`: unsigned, self-signed, or with that signature attributed to the caller's key.
    /// A request for the next index gets the end of the log.
    fn false_entries(&self, peer: MemberId, index: u64, turn: u64) -> Vec<u8> {
        let term = self.term.load(Ordering::Relaxed);
        if self.forged_index.swap(index, Ordering::Relaxed) + 1 == index {
            self.forged_index.store(0, Ordering::Relaxed);
            return Vec::new();
        }
        let entry = wire::versioned(&wire::forged_entry((term + (1 << 20), index)));
        let (cluster, prev) = (
            self.trust.membership_view().chain().cluster(),
            Some((term, index.saturating_sub(1))),
        );
        let signed = wire::versioned(&(cluster, 1_u64, None::<u64>, prev, blake3::hash(&entry).as_bytes()));
        let signature = self.key.sign("engenho 2026 raft entry v1", &signed);
        let record = match turn {
            0 => entry.to_vec(),
            1 => [&entry[..], self.me().as_bytes(), &signature].concat(),
            _ => [&entry[..], peer.as_bytes(), &signature].concat(),
        };
        self.trace(peer, "a forged entry", "sent");
        message(&[Data(&record)])
    }

    /// Returns a newer membership view, in which all tickets are revoked.
    fn false_view(&self) -> MembershipView {
        let known = self.trust.membership_view();
        let (mut state, (term, index)) = (known.state().clone(), NOWHERE);
        state.apply(LogPosition { index, term }, 0, self.me(), &MeshCommand::RevokeTickets);
        MembershipView::new(index, Arc::new(state), known.config().clone()).expect("the cluster is founded")
    }
}
