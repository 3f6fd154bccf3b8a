//! `--pod-encryption`: WireGuard keys that are bound to member keys, and the WireGuard peers derived from gossip.
//!
//! A member derives a second Ed25519 key from its own, and uses its X25519 form for WireGuard. Reading that key from
//! the kernel therefore does not allow impersonating the member. Both keys sign the pair: the member's signature shows
//! that it chose the key, and the derived key's signature proves possession, so that no member can announce another
//! member's key.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use data_encoding::HEXLOWER;
use ed25519_dalek::{SigningKey, VerifyingKey};
use engenho_engine::network::{EncryptedPeer, Keyring, Network, Peer};
use engenho_member::announce::{NodeAnnouncement, PodKey};
use revoada::Member;
use revoada_core::MemberId;
use revoada_core::key::{self, SecretKey};

const DERIVATION: &str = "engenho 2026 pod network key v1";
const BINDING: &str = "engenho 2026 pod network key binding v1";
/// Interval between updates of the peers.
const INTERVAL: Duration = Duration::from_secs(1);

fn derive(member_key: &SecretKey) -> SecretKey {
    SecretKey::from_bytes(&blake3::derive_key(DERIVATION, member_key.expose_bytes()))
}

fn private_key(member_key: &SecretKey) -> [u8; 32] {
    SigningKey::from_bytes(derive(member_key).expose_bytes()).to_scalar_bytes()
}

fn binding(member: MemberId, key: MemberId) -> Vec<u8> {
    [member.0, key.0].concat()
}

/// Returns the key that a member announces when encryption is on.
pub fn pod_key(member_key: &SecretKey) -> PodKey {
    let derived = derive(member_key);
    let message = binding(member_key.member_id(), derived.member_id());
    PodKey {
        key: HEXLOWER.encode(&derived.member_id().0),
        signature: HEXLOWER.encode(&member_key.sign(BINDING, &message)),
        proof: HEXLOWER.encode(&derived.sign(BINDING, &message)),
    }
}

/// Returns the WireGuard public key, if both signatures are valid.
fn verify(member: MemberId, announced: &PodKey) -> Option<[u8; 32]> {
    fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
        HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
    }
    let derived = MemberId(decode(&announced.key)?);
    let message = binding(member, derived);
    key::verify(member, BINDING, &message, &decode(&announced.signature)?).ok()?;
    key::verify(derived, BINDING, &message, &decode(&announced.proof)?).ok()?;
    Some(VerifyingKey::from_bytes(&derived.0).ok()?.to_montgomery().to_bytes())
}

/// The last key that each member announced, and its WireGuard key if it is valid.
#[derive(Default)]
struct VerifiedKeys(BTreeMap<MemberId, (PodKey, Option<[u8; 32]>)>);

impl VerifiedKeys {
    /// Returns the encryption state of a peer, or `None` if it runs no pods. `extra` is its announcement, if any.
    fn peer(
        &mut self,
        id: MemberId,
        extra: Option<NodeAnnouncement>,
        is_alive: bool,
        address: Option<IpAddr>,
    ) -> Option<Peer> {
        let Some(extra) = extra else {
            return Some(Peer::Unknown);
        };
        extra.agent.as_ref()?;
        let Some(announced) = extra.pod_key else {
            // Gossip also holds the announcements of earlier runs, which may be from before encryption was turned on.
            return Some(if is_alive { Peer::Clear } else { Peer::Unknown });
        };
        if self.0.get(&id).is_none_or(|(last, _)| *last != announced) {
            let public_key = verify(id, &announced);
            if public_key.is_none() {
                tracing::warn!(member = %id.short(), "ignoring a WireGuard key with an invalid signature");
            }
            self.0.insert(id, (announced, public_key));
        }
        Some(self.0[&id].1.map_or(Peer::Unknown, |public_key| {
            Peer::Encrypted(EncryptedPeer {
                public_key,
                address,
                boot_id: extra.boot_id,
                is_alive,
            })
        }))
    }
}

/// Keeps the network's keyring up to date. Member names come from the chain, not from gossip. Never returns.
pub(super) async fn follow_keys(member: Member, network: Network) {
    let (private_key, mut verified) = (private_key(member.key()), VerifiedKeys::default());
    loop {
        let (view, peer_states) = (member.membership_view(), member.watch_peer_states().borrow().clone());
        let admitted = view.chain().admitted();
        let connections = member.mesh().peers().into_iter();
        let addresses: BTreeMap<MemberId, IpAddr> = connections
            .filter_map(|peer| Some((peer.id, peer.address?.ip().to_canonical())))
            .collect();
        let mut peers = BTreeMap::new();
        for (id, other) in admitted.iter().filter(|(id, _)| **id != member.id()) {
            let peer_state = peer_states
                .get(id)
                .filter(|peer_state| !peer_state.announcement.extra.is_empty());
            let extra = peer_state.map(|peer_state| NodeAnnouncement::of(&peer_state.announcement));
            let is_alive = peer_state.is_some_and(|peer_state| peer_state.liveness.is_alive());
            if let Some(peer) = verified.peer(*id, extra, is_alive, addresses.get(id).copied()) {
                peers.insert(other.name.clone(), peer);
            }
        }
        verified.0.retain(|id, _| admitted.contains_key(id));
        network.set_keyring(Keyring { private_key, peers });
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use engenho_member::announce::KubeletReport;

    use super::*;

    fn keys() -> [SecretKey; 2] {
        [1, 2].map(|seed| SecretKey::from_bytes(&[seed; 32]))
    }

    #[test]
    fn member_cannot_announce_the_key_of_another() {
        let [own, other] = keys();
        let theirs = pod_key(&other);
        assert!(verify(other.member_id(), &theirs).is_some());
        assert_eq!(verify(own.member_id(), &theirs), None);
        // The member can sign the other's key, but cannot prove possession.
        let message = binding(own.member_id(), derive(&other).member_id());
        let signed = PodKey {
            signature: HEXLOWER.encode(&own.sign(BINDING, &message)),
            ..theirs
        };
        assert_eq!(verify(own.member_id(), &signed), None);
        // The member cannot announce its own key under the other's name either.
        let message = binding(other.member_id(), derive(&own).member_id());
        let planted = PodKey {
            proof: HEXLOWER.encode(&derive(&own).sign(BINDING, &message)),
            ..pod_key(&own)
        };
        assert_eq!(verify(other.member_id(), &planted), None);
        assert_eq!(verify(own.member_id(), &PodKey::default()), None);
    }

    #[test]
    fn only_a_live_member_without_a_key_gets_clear_text() {
        let [own, other] = keys();
        let mut verified = VerifiedKeys::default();
        let mut peer = |extra, is_alive| verified.peer(own.member_id(), extra, is_alive, None);
        let runs_pods = |pod_key| {
            Some(NodeAnnouncement {
                agent: Some(KubeletReport::default()),
                pod_key,
                ..NodeAnnouncement::default()
            })
        };
        assert_eq!(peer(runs_pods(None), true), Some(Peer::Clear));
        assert_eq!(peer(runs_pods(None), false), Some(Peer::Unknown));
        assert_eq!(peer(None, true), Some(Peer::Unknown));
        assert_eq!(peer(runs_pods(Some(pod_key(&other))), true), Some(Peer::Unknown));
        let dead = peer(runs_pods(Some(pod_key(&own))), false);
        assert!(matches!(dead, Some(Peer::Encrypted(_))), "{dead:?}");
        assert_eq!(peer(Some(NodeAnnouncement::default()), true), None);
    }
}
