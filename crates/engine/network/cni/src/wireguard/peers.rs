//! Encryption state of the other members, cached in a file across restarts of the daemon.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files;

/// Maximum size of the peer cache file, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The pod traffic that is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EncryptionMode {
    /// None.
    Off,
    /// All, except that to a [`Peer::Clear`].
    Partial,
    /// All. Pods on a member without a key are unreachable.
    Required,
}

/// This node's WireGuard key, and the other members that run pods.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    /// A change takes effect while pods run.
    pub mode: EncryptionMode,
    /// The X25519 private key.
    pub private_key: [u8; 32],
    /// Members by Node name. Pods on other Nodes get no traffic.
    pub peers: BTreeMap<String, Peer>,
}

/// The encryption state of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Peer {
    /// Pod traffic uses only WireGuard.
    Encrypted(EncryptedPeer),
    /// The member is known to have encryption off. Only [`EncryptionMode::Partial`] believes that.
    Clear,
    /// The current state is unknown. The last known state applies; without one, the member's pods get no traffic.
    Unknown,
}

/// A member that has encryption on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EncryptedPeer {
    /// X25519 public key. The caller has verified that the member owns it.
    pub public_key: [u8; 32],
    /// The address from which the member connects. Behind NAT, it is not one of its Node's addresses.
    pub address: Option<IpAddr>,
    /// Changes when the member's host reboots and so loses its sessions.
    pub boot_id: String,
    /// True if the member is running. A missing handshake is a problem only then.
    #[serde(skip)]
    pub is_alive: bool,
}

/// A way to a member's WireGuard device through the mesh, for use while none of its own endpoints responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MeshTunnel {
    /// The loopback address that stands for the member's device.
    pub endpoint: SocketAddr,
    /// True if the mesh reaches the member at an address of its own, and not at its router's or through a relay.
    pub is_routable: bool,
    /// True if the mesh's path has a NAT on either side.
    pub is_translated: bool,
}

/// The last known state of each member.
pub(super) struct PeerCache {
    path: PathBuf,
    /// The content of the file, if it is readable.
    stored: Option<BTreeMap<String, Peer>>,
}

impl PeerCache {
    pub(crate) fn path(dir: &Path) -> PathBuf {
        dir.join("wireguard.json")
    }

    /// Returns the cache of a node that has no file.
    pub(crate) fn empty(dir: &Path) -> Self {
        let path = Self::path(dir);
        Self { path, stored: None }
    }

    /// Reads the file. A corrupt file counts as empty, which blocks traffic and never exposes it.
    pub(crate) fn load(dir: &Path) -> Self {
        let path = Self::path(dir);
        let content = files::read(&path, FILE_BYTES_MAX).ok().flatten();
        let stored = content.and_then(|content| serde_json::from_slice(&content).ok());
        Self { path, stored }
    }

    /// Returns `peers` with each unknown state replaced by the last known one, and stores the result.
    pub(crate) fn resolve(
        &mut self,
        peers: &BTreeMap<String, Peer>,
        mode: EncryptionMode,
    ) -> Result<BTreeMap<String, Peer>, Error> {
        let is_usable = |peer: &&Peer| match peer {
            Peer::Encrypted(_) => true,
            Peer::Clear => mode != EncryptionMode::Required,
            Peer::Unknown => false,
        };
        let resolve = |(name, peer): (&String, &Peer)| {
            let last = self.stored.as_ref().and_then(|stored| stored.get(name));
            let known = [peer].into_iter().chain(last).find(is_usable);
            (name.clone(), known.cloned().unwrap_or(Peer::Unknown))
        };
        let resolved: BTreeMap<String, Peer> = peers.iter().map(resolve).collect();
        if self.stored.as_ref() != Some(&resolved) {
            let content = serde_json::to_vec(&resolved).map_err(Error::file(&self.path))?;
            files::replace(&self.path, &content)?;
            self.stored = Some(resolved.clone());
        }
        Ok(resolved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(table: &[(&str, &Peer)]) -> BTreeMap<String, Peer> {
        let named = |(name, peer): &(&str, &Peer)| ((*name).to_owned(), (*peer).clone());
        table.iter().map(named).collect()
    }

    #[test]
    fn unknown_peers_keep_their_last_state_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let (clear, unknown) = (&Peer::Clear, &Peer::Unknown);
        let encrypted = &Peer::Encrypted(EncryptedPeer {
            public_key: [1; 32],
            address: None,
            boot_id: "boot".to_owned(),
            is_alive: false,
        });
        let resolve_in =
            |mode, table: &[(&str, &Peer)]| PeerCache::load(dir.path()).resolve(&peers(table), mode).unwrap();
        let resolve = |table: &[(&str, &Peer)]| resolve_in(EncryptionMode::Partial, table);
        resolve(&[("a", encrypted), ("b", clear)]);
        assert_eq!(
            resolve_in(EncryptionMode::Required, &[("a", clear), ("b", unknown), ("c", clear)]),
            peers(&[("a", encrypted), ("b", unknown), ("c", unknown)])
        );
        resolve(&[("a", encrypted), ("b", clear), ("expelled", encrypted)]);
        assert_eq!(
            resolve(&[("a", unknown), ("b", unknown), ("new", unknown)]),
            peers(&[("a", encrypted), ("b", clear), ("new", unknown)])
        );
        assert_eq!(
            resolve(&[("a", clear), ("expelled", unknown)]),
            peers(&[("a", clear), ("expelled", unknown)])
        );
        std::fs::write(PeerCache::path(dir.path()), "{").unwrap();
        assert_eq!(resolve(&[("a", unknown)]), peers(&[("a", unknown)]));
    }
}
