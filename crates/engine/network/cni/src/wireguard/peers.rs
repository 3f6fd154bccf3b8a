//! Which members encrypt, and the file that remembers it across restarts of the daemon.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::files;

/// Largest file of peers, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// This node's WireGuard key, and the other members that run pods.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    /// The X25519 private key.
    pub private_key: [u8; 32],
    /// The members by the names of their Nodes. The pods of other Nodes get no traffic.
    pub peers: BTreeMap<String, Peer>,
}

/// How pod traffic travels to a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Peer {
    /// In WireGuard only.
    Encrypted(EncryptedPeer),
    /// Without encryption: the member is known to have it off.
    Clear,
    /// Nothing current is known. The last known state holds; without one, the member's pods get no traffic.
    Unknown,
}

/// A member that has encryption on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EncryptedPeer {
    /// Its X25519 public key. The caller has verified that the member owns it.
    pub public_key: [u8; 32],
    /// The address that it connects from. Behind NAT, that is none of its Node's.
    pub address: Option<IpAddr>,
    /// Changes when its host restarts, and so loses its sessions.
    pub boot_id: String,
    /// Whether it is running. A missing handshake is a problem only then.
    #[serde(skip)]
    pub is_alive: bool,
}

/// The last known state of each member.
pub(super) struct Memory {
    path: PathBuf,
    /// The content of the file, if it is readable.
    stored: Option<BTreeMap<String, Peer>>,
}

impl Memory {
    pub fn path(dir: &Path) -> PathBuf {
        dir.join("wireguard.json")
    }

    /// Reads the file. A damaged one counts as empty, which blocks traffic and never exposes it.
    pub fn load(dir: &Path) -> Self {
        let path = Self::path(dir);
        let content = files::read(&path, FILE_BYTES_MAX).ok().flatten();
        let stored = content.and_then(|content| serde_json::from_slice(&content).ok());
        Self { path, stored }
    }

    /// Returns `peers` with the last known state in the place of each unknown one, and stores the result.
    pub fn resolve(&mut self, peers: &BTreeMap<String, Peer>) -> Result<BTreeMap<String, Peer>, Error> {
        let resolve = |(name, peer): (&String, &Peer)| {
            let last = self.stored.as_ref().and_then(|stored| stored.get(name));
            let known = match (peer, last) {
                (Peer::Unknown, Some(last)) => last,
                _ => peer,
            };
            (name.clone(), known.clone())
        };
        let resolved: BTreeMap<String, Peer> = peers.iter().map(resolve).collect();
        if self.stored.as_ref() != Some(&resolved) {
            let content = serde_json::to_vec(&resolved).map_err(Error::file(&self.path))?;
            files::replace(&self.path, &content, 0o600)?;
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
        let resolve = |table: &[(&str, &Peer)]| Memory::load(dir.path()).resolve(&peers(table)).unwrap();
        resolve(&[("a", encrypted), ("b", clear), ("expelled", encrypted)]);
        assert_eq!(
            resolve(&[("a", unknown), ("b", unknown), ("new", unknown)]),
            peers(&[("a", encrypted), ("b", clear), ("new", unknown)])
        );
        assert_eq!(
            resolve(&[("a", clear), ("expelled", unknown)]),
            peers(&[("a", clear), ("expelled", unknown)])
        );
        std::fs::write(Memory::path(dir.path()), "{").unwrap();
        assert_eq!(resolve(&[("a", unknown)]), peers(&[("a", unknown)]));
    }
}
