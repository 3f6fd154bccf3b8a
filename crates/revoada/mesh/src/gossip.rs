//! Gossip transport: runs chitchat over mesh connections, with addresses derived from member keys.
//!
//! Each member has a synthetic IPv6 address (a hash of its key in fd00::/8), so gossip never handles real addresses.
//! The connection authenticates the sender of a message, but chitchat does not bind the content to the sender. An
//! admitted member can publish values and heartbeats in another member's name, override a member's own values with a
//! higher version, invent members, and crash a peer's gossip task with a delta whose versions are inconsistent. Gossip
//! is therefore only a hint, and its task must be supervised and restarted. A [`GossipFilter`] prevents all of this for
//! untrusted members.

mod filter;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use foundation::task;
use futures_util::FutureExt as _;
use parking_lot::{Mutex, RwLock};
use revoada_core::MemberId;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{debug, trace};

pub use self::filter::GossipFilter;
use crate::mesh::{GOSSIP_MESSAGE_BYTES_MAX, Mesh};

/// Port of all synthetic addresses.
pub const GOSSIP_PORT: u16 = 1;
/// Maximum number of messages in flight. Further messages are dropped.
const SENDING_MAX: usize = 64;
/// Size of an ACK without values: the header, and the end of the delta. It tells the peer nothing, so it is not sent.
const EMPTY_ACK_BYTES: usize = 5;
const ADDRESS_CONTEXT: &str = "engenho mesh 2025-10 gossip address";

/// Returns a member's synthetic address, which chitchat uses as advertised address and as seed.
pub fn gossip_address(member: MemberId) -> SocketAddr {
    let mut octets = [0; 16];
    octets.copy_from_slice(&blake3::derive_key(ADDRESS_CONTEXT, member.as_bytes())[..16]);
    octets[0] = 0xfd;
    SocketAddr::new(Ipv6Addr::from(octets).into(), GOSSIP_PORT)
}

/// The arrival times of gossip messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct GossipArrivals {
    /// That of the last message.
    pub last: Option<Instant>,
    /// That of the last SYN from the member of [`GossipDirectory::follow`].
    pub pushed: Option<Instant>,
}

/// Maps synthetic addresses to members, decides which of chitchat's rounds are sent, and reports arrivals.
#[derive(Debug, Default)]
pub struct GossipDirectory {
    members: RwLock<BTreeMap<Ipv6Addr, MemberId>>,
    /// The peers with which chitchat may start one round.
    allowed: Mutex<BTreeSet<MemberId>>,
    followed: Mutex<Option<MemberId>>,
    arrivals: Mutex<GossipArrivals>,
    prompt: Notify,
}

impl GossipDirectory {
    /// Sets the member that starts rounds with all others, which may be this one.
    pub fn follow(&self, member: Option<MemberId>) {
        *self.followed.lock() = member;
    }

    /// Completes once chitchat has processed a SYN from that member or, while there is one, anybody's new values. It
    /// supports one caller.
    pub async fn prompted(&self) {
        self.prompt.notified().await;
    }

    /// Returns the latest arrivals. They include every message that chitchat has processed.
    pub fn arrivals(&self) -> GossipArrivals {
        *self.arrivals.lock()
    }

    /// Records an arrival, and returns whether it is a prompt.
    fn arrived(&self, sender: MemberId, message: &ChitchatMessage) -> bool {
        let followed = *self.followed.lock();
        let is_push = followed == Some(sender) && matches!(message, ChitchatMessage::Syn { .. });
        let mut arrivals = self.arrivals.lock();
        arrivals.last = Some(Instant::now());
        if is_push {
            arrivals.pushed = arrivals.last;
        }
        is_push || (followed.is_some() && matches!(message, ChitchatMessage::Ack { .. }))
    }

    /// Allows one round with `peer`. All others that chitchat starts are dropped.
    pub fn allow_round(&self, peer: MemberId) {
        self.allowed.lock().insert(peer);
    }

    fn start_round(&self, peer: MemberId) -> bool {
        self.allowed.lock().remove(&peer)
    }

    /// Replaces the set of admitted members. Gossip is sent only to these.
    pub fn set_members(&self, members: impl IntoIterator<Item = MemberId>) {
        let members = members
            .into_iter()
            .filter_map(|member| match gossip_address(member).ip() {
                IpAddr::V6(ip) => Some((ip, member)),
                IpAddr::V4(_) => None,
            });
        *self.members.write() = members.collect();
    }

    /// Returns the member with this synthetic address.
    pub fn resolve(&self, address: SocketAddr) -> Option<MemberId> {
        match address.ip() {
            IpAddr::V6(ip) if address.port() == GOSSIP_PORT => self.members.read().get(&ip).copied(),
            _ => None,
        }
    }
}

/// The chitchat transport. Supports one socket at a time, because the mesh has one queue of gossip messages.
pub struct GossipTransport {
    mesh: Arc<dyn Mesh>,
    directory: Arc<GossipDirectory>,
    filter: Option<Arc<GossipFilter>>,
}

impl GossipTransport {
    /// Creates a transport that sends to the members of `directory`.
    pub fn new(mesh: Arc<dyn Mesh>, directory: Arc<GossipDirectory>) -> Self {
        Self {
            mesh,
            directory,
            filter: None,
        }
    }

    /// Passes every received message through `filter`.
    #[must_use]
    pub fn with_filter(mut self, filter: GossipFilter) -> Self {
        self.filter = Some(Arc::new(filter));
        self
    }

    /// Returns the directory, which the caller must keep up to date.
    pub fn directory(&self) -> &Arc<GossipDirectory> {
        &self.directory
    }

    /// Replaces the set of admitted members.
    pub fn set_members(&self, members: impl IntoIterator<Item = MemberId>) {
        self.directory.set_members(members);
    }
}

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let own = gossip_address(self.mesh.me());
        anyhow::ensure!(
            listen_addr == own,
            "gossip listens on {listen_addr}, want this member's address {own}"
        );
        Ok(Box::new(GossipSocket {
            mesh: self.mesh.clone(),
            directory: self.directory.clone(),
            filter: self.filter.clone(),
            last_syn: Bytes::new(),
            owes_prompt: false,
            sending: JoinSet::new(),
        }))
    }
}

struct GossipSocket {
    mesh: Arc<dyn Mesh>,
    directory: Arc<GossipDirectory>,
    filter: Option<Arc<GossipFilter>>,
    /// The latest SYN or SYN-ACK. Its digest lists the processes known to this member.
    last_syn: Bytes,
    /// True if the last received message was a prompt. chitchat has processed it when it asks for the next.
    owes_prompt: bool,
    sending: JoinSet<()>,
}

#[async_trait]
impl Socket for GossipSocket {
    /// Never waits for the peer and never fails. As with UDP, a message that cannot be sent is dropped.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let Some(peer) = self.directory.resolve(to) else {
            trace!(%to, "dropped a gossip message for an unknown address");
            return Ok(());
        };
        let bytes = Bytes::from(message.serialize_to_vec());
        if matches!(message, ChitchatMessage::Syn { .. } | ChitchatMessage::SynAck { .. }) {
            self.last_syn = bytes.clone();
        }
        if matches!(message, ChitchatMessage::Syn { .. }) && !self.directory.start_round(peer) {
            return Ok(());
        }
        if matches!(message, ChitchatMessage::Ack { .. }) && bytes.len() <= EMPTY_ACK_BYTES {
            return Ok(());
        }
        if bytes.len() > GOSSIP_MESSAGE_BYTES_MAX {
            debug!(peer = %peer.short(), bytes = bytes.len(), "dropped an oversized gossip message");
            return Ok(());
        }
        while self.sending.try_join_next().is_some() {}
        if self.sending.len() >= SENDING_MAX {
            trace!(peer = %peer.short(), "dropped a gossip message: too many in flight");
            return Ok(());
        }
        let mesh = self.mesh.clone();
        let mut send = Box::pin(async move {
            if let Err(error) = mesh.gossip_send(peer, bytes).await {
                trace!(peer = %peer.short(), %error, "failed to send a gossip message");
            }
        });
        // On an established link it does not wait, and a task would wake another thread.
        if send.as_mut().now_or_never().is_none() {
            task::isolated("gossip send", send).spawn_in(&mut self.sending);
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        if std::mem::take(&mut self.owes_prompt) {
            self.directory.prompt.notify_one();
        }
        loop {
            let Some((peer, bytes)) = self.mesh.gossip_recv().await else {
                anyhow::bail!("the mesh has shut down");
            };
            let bytes = match &self.filter {
                Some(filter) => filter.apply(peer, bytes, &self.last_syn),
                None => Ok(bytes),
            };
            match bytes.and_then(|bytes| ChitchatMessage::deserialize(&mut &bytes[..])) {
                Ok(message) => {
                    self.owes_prompt = self.directory.arrived(peer, &message);
                    return Ok((gossip_address(peer), message));
                }
                Err(error) => debug!(peer = %peer.short(), %error, "failed to decode a gossip message"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn addresses_resolve_to_admitted_members_only() {
        let directory = GossipDirectory::default();
        let (a, b) = (MemberId([1; 32]), MemberId([2; 32]));
        directory.set_members([a]);
        assert_eq!(directory.resolve(gossip_address(a)), Some(a));
        assert_eq!(directory.resolve(gossip_address(b)), None);
        assert_eq!(directory.resolve("127.0.0.1:1".parse().unwrap()), None);
        assert_ne!(gossip_address(a), gossip_address(b));
    }

    #[test]
    fn each_allowed_round_starts_once() {
        let (directory, a, b) = (GossipDirectory::default(), MemberId([1; 32]), MemberId([2; 32]));
        directory.allow_round(a);
        assert_eq!([b, a, a].map(|peer| directory.start_round(peer)), [false, true, false]);
    }

    proptest! {
        #[test]
        fn arbitrary_messages_never_panic(mut bytes in vec(any::<u8>(), 0..600), kind in 0u8..5) {
            let _ = ChitchatMessage::deserialize(&mut &bytes[..]);
            let mut framed = 45_139u16.to_le_bytes().to_vec();
            framed.extend([0, kind]);
            framed.append(&mut bytes);
            let _ = ChitchatMessage::deserialize(&mut &framed[..]);
        }
    }
}
