//! `--pod-encryption`: its mode, WireGuard keys that are bound to member keys, and the peers derived from gossip.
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
use engenho_cni::{EncryptedPeer, EncryptionMode, Keyring, Network, Peer};
use engenho_member::announce::{NodeAnnouncement, PodKey};
use revoada_core::MemberId;
use revoada_core::format::has_custody;
use revoada_core::key::{self, SecretKey};

use crate::KubeletDeps;

const DERIVATION: &str = "engenho 2026 pod network key v1";
const BINDING: &str = "engenho 2026 pod network key binding v1";
/// Minimum interval between updates of the peers.
const INTERVAL: Duration = Duration::from_millis(200);
/// Intervals between checks for an obstacle to encryption: while there is none, and while there is one.
const OBSTACLE_INTERVALS: [Duration; 2] = [Duration::from_secs(30), Duration::from_secs(5)];

/// The value of `--pod-encryption`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum EncryptionSetting {
    /// Not set: on, once no member can run a release whose default is off.
    #[default]
    Unset,
    /// `on`.
    On,
    /// `off`.
    Off,
}

impl EncryptionSetting {
    fn mode(self, level: u32) -> EncryptionMode {
        match (self, has_custody(level)) {
            (Self::Off, _) | (Self::Unset, false) => EncryptionMode::Off,
            // Members of 0.4.0 may differ in this setting, and their pods reach each other.
            (Self::On, false) => EncryptionMode::Partial,
            (_, true) => EncryptionMode::Required,
        }
    }

    /// Puts the WireGuard key of a member with the built-in pod network into its announcement.
    pub fn announce(self, member_key: &SecretKey, extra: &mut NodeAnnouncement) {
        extra.pod_key = (self == Self::On).then(|| pod_key(member_key));
        extra.default_pod_key = (self == Self::Unset).then(|| pod_key(member_key));
        if let Some(contracts) = extra.traffic.as_mut().and_then(|traffic| traffic.contracts.as_mut()) {
            contracts.encrypted = self == Self::On;
        }
    }
}

impl KubeletDeps {
    /// Returns whether this node encrypts pod traffic now.
    pub(super) fn is_encrypted(&self) -> bool {
        let level = self.member.membership_view().state().level();
        !self.network.is_external() && self.slot.encryption.borrow().mode(level) != EncryptionMode::Off
    }
}

fn derive(member_key: &SecretKey) -> SecretKey {
    SecretKey::from_bytes(&blake3::derive_key(DERIVATION, member_key.expose_bytes()))
}

fn private_key(member_key: &SecretKey) -> [u8; 32] {
    SigningKey::from_bytes(derive(member_key).expose_bytes()).to_scalar_bytes()
}

fn binding(member: MemberId, key: MemberId) -> Vec<u8> {
    [member.0, key.0].concat()
}

/// Returns the key that a member announces.
fn pod_key(member_key: &SecretKey) -> PodKey {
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
        extra: Option<&NodeAnnouncement>,
        level: u32,
        is_alive: bool,
        address: Option<IpAddr>,
    ) -> Option<Peer> {
        let Some(extra) = extra else {
            return Some(Peer::Unknown);
        };
        extra.agent.as_ref()?;
        let Some(announced) = extra.pod_key_at(level) else {
            // Gossip also holds the announcements of earlier runs, which may be from before encryption was turned on.
            return Some(if is_alive { Peer::Clear } else { Peer::Unknown });
        };
        if self.0.get(&id).is_none_or(|(last, _)| last != announced) {
            let public_key = verify(id, announced);
            if public_key.is_none() {
                tracing::warn!(member = %id.short(), "ignoring a WireGuard key with an invalid signature");
            }
            self.0.insert(id, (announced.clone(), public_key));
        }
        Some(self.0[&id].1.map_or(Peer::Unknown, |public_key| {
            Peer::Encrypted(EncryptedPeer {
                public_key,
                address,
                boot_id: extra.boot_id.clone(),
                is_alive,
            })
        }))
    }
}

/// Derives the network's keyring. Member names come from the chain, not from gossip.
#[derive(Default)]
pub(super) struct Keys {
    verified: VerifiedKeys,
    /// Each member's announcement, which is parsed only when its text changes.
    announced: BTreeMap<MemberId, (String, NodeAnnouncement)>,
}

impl Keys {
    pub(crate) fn keyring(&mut self, deps: &KubeletDeps) -> Keyring {
        let member = &deps.member;
        let view = member.membership_view();
        let states = member.watch_peer_states().borrow().clone();
        let admitted = view.chain().admitted();
        let level = view.state().level();
        let mode = deps.slot.encryption.borrow().mode(level);
        let connections = member.mesh().peers().into_iter();
        let addresses: BTreeMap<MemberId, IpAddr> = connections
            .filter_map(|peer| Some((peer.id, peer.address?.ip().to_canonical())))
            .collect();
        let mut peers = BTreeMap::new();
        let others = admitted.iter().filter(|(id, _)| **id != member.id());
        for (id, other) in others.filter(|_| mode != EncryptionMode::Off) {
            let state = states.get(id).filter(|state| !state.announcement.extra.is_empty());
            let (text, extra) = self.announced.entry(*id).or_default();
            if let Some(state) = state.filter(|state| state.announcement.extra != *text) {
                text.clone_from(&state.announcement.extra);
                *extra = NodeAnnouncement::of(&state.announcement);
            }
            let extra = state.map(|_| &*extra);
            let is_alive = state.is_some_and(|state| state.liveness.is_alive());
            if let Some(peer) = self
                .verified
                .peer(*id, extra, level, is_alive, addresses.get(id).copied())
            {
                peers.insert(other.name.clone(), peer);
            }
        }
        self.verified.0.retain(|id, _| admitted.contains_key(id));
        self.announced.retain(|id, _| admitted.contains_key(id));
        Keyring {
            mode,
            private_key: private_key(member.key()),
            peers,
        }
    }
}

/// Keeps the network's keyring and this member's announcement up to date. Never returns.
pub(super) async fn follow(deps: KubeletDeps, network: Network) {
    tokio::join!(follow_keys(&deps, &network), announce_obstacle(&deps, &network));
}

async fn follow_keys(deps: &KubeletDeps, network: &Network) {
    let mut keys = Keys::default();
    let mut announced = None;
    let mut settings = deps.slot.encryption.subscribe();
    let mut views = deps.member.watch_membership_view();
    let mut states = deps.member.watch_peer_states();
    loop {
        views.mark_unchanged();
        states.mark_unchanged();
        let setting = *settings.borrow_and_update();
        if announced.replace(setting) != Some(setting) {
            deps.announcer
                .update(|_, extra| setting.announce(deps.member.key(), extra));
        }
        network.set_keyring(keys.keyring(deps));
        tokio::time::sleep(INTERVAL).await;
        tokio::select! {
            _ = settings.changed() => {}
            Ok(()) = views.changed() => {}
            Ok(()) = states.changed() => {}
        }
    }
}

/// Announces what would break once the format level turns encryption on, until it has that level.
async fn announce_obstacle(deps: &KubeletDeps, network: &Network) {
    let mut settings = deps.slot.encryption.subscribe();
    loop {
        let is_ahead = !has_custody(deps.member.level());
        let is_unset = *settings.borrow_and_update() == EncryptionSetting::Unset;
        let obstacle = match is_ahead && is_unset {
            true => network.encryption_obstacle().await,
            false => None,
        };
        let interval = OBSTACLE_INTERVALS[usize::from(obstacle.is_some())];
        if deps.announcer.extra().encryption_obstacle != obstacle {
            deps.announcer.update(|_, extra| extra.encryption_obstacle = obstacle);
        }
        if !is_ahead {
            return;
        }
        let _ = tokio::time::timeout(interval, settings.changed()).await;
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
    fn default_encrypts_from_its_level_on_and_announces_what_it_does() {
        use EncryptionMode::{Off, Partial, Required};
        let [own, _] = keys();
        let mut extra = NodeAnnouncement::default();
        for (setting, modes) in [
            (EncryptionSetting::On, [Partial, Required]),
            (EncryptionSetting::Unset, [Off, Required]),
            (EncryptionSetting::Off, [Off, Off]),
        ] {
            setting.announce(&own, &mut extra);
            for (level, mode) in [6, 7].into_iter().zip(modes) {
                assert_eq!(setting.mode(level), mode);
                assert_eq!(extra.pod_key_at(level).is_some(), mode != Off);
            }
            // 0.4.0 reads only this field.
            assert_eq!(extra.pod_key.is_some(), modes[0] != Off);
        }
    }

    #[test]
    fn only_a_live_member_without_a_key_counts_as_clear() {
        let [own, other] = keys();
        let mut verified = VerifiedKeys::default();
        let mut peer = |extra: Option<NodeAnnouncement>, is_alive| {
            verified.peer(own.member_id(), extra.as_ref(), 6, is_alive, None)
        };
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
