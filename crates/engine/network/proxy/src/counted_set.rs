//! Reference-counted keys of large nftables sets, such as the IPs of all pods that match a selector. A key takes about
//! 40 bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_nft::Element;

/// Maximum key size: an IPv6 address, a protocol and a port.
const KEY_BYTES_MAX: usize = 24;

/// A set key, encoded by [`engenho_nft::join`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    bytes: [u8; KEY_BYTES_MAX],
    length: u8,
}

impl Key {
    /// Creates a key, truncated to 24 bytes.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let length = bytes.len().min(KEY_BYTES_MAX);
        let mut key = [0; KEY_BYTES_MAX];
        key[..length].copy_from_slice(&bytes[..length]);
        Self {
            bytes: key,
            length: length as u8,
        }
    }

    fn element(&self) -> Arc<Element> {
        Arc::new(Element::new(&self.bytes[..usize::from(self.length)]))
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Member {
    /// Reference count.
    claims: u32,
    /// True if the key is in the kernel's set.
    held: bool,
}

/// The keys of a set. A key is in the set while its reference count is positive.
#[derive(Debug, Default)]
pub(crate) struct CountedKeys {
    members: BTreeMap<Key, Member>,
    /// Keys whose desired state may differ from the kernel's.
    touched: BTreeSet<Key>,
}

impl CountedKeys {
    /// Increments a key's reference count.
    pub(crate) fn add(&mut self, key: Key) {
        self.members.entry(key).or_default().claims += 1;
        self.touched.insert(key);
    }

    /// Decrements a key's reference count.
    pub(crate) fn remove(&mut self, key: Key) {
        if let Some(member) = self.members.get_mut(&key) {
            member.claims = member.claims.saturating_sub(1);
            self.touched.insert(key);
        }
    }

    /// Resets all reference counts to zero.
    pub(crate) fn clear(&mut self) {
        self.members.retain(|_, member| member.held);
        self.members.values_mut().for_each(|member| member.claims = 0);
        self.touched = self.members.keys().copied().collect();
    }

    /// Returns the elements to delete and the elements to add.
    pub(crate) fn changes(&self) -> [Vec<Arc<Element>>; 2] {
        let member = |key: &&Key| self.members.get(*key).copied().unwrap_or_default();
        let gone = self
            .touched
            .iter()
            .filter(|key| member(key).held && member(key).claims == 0);
        let new = self
            .touched
            .iter()
            .filter(|key| !member(key).held && member(key).claims > 0);
        [gone.map(Key::element).collect(), new.map(Key::element).collect()]
    }

    /// Records that the [`changes`](Self::changes) were committed.
    pub(crate) fn done(&mut self) {
        for key in std::mem::take(&mut self.touched) {
            if let Some(member) = self.members.get_mut(&key) {
                member.held = member.claims > 0;
                if !member.held {
                    self.members.remove(&key);
                }
            }
        }
    }

    /// Records that the kernel's set holds exactly these elements.
    pub(crate) fn hold<'a>(&mut self, elements: impl IntoIterator<Item = &'a Element>) {
        self.members.retain(|_, member| member.claims > 0);
        self.members.values_mut().for_each(|member| member.held = false);
        for element in elements {
            self.members.entry(Key::new(&element.key)).or_default().held = true;
        }
        self.touched = self.members.keys().copied().collect();
    }

    /// Returns the number of keys in the kernel's set.
    pub(crate) fn len(&self) -> usize {
        self.members.values().filter(|member| member.held).count()
    }

    /// Returns whether no key is desired or in the kernel.
    pub(crate) fn is_empty(&self) -> bool {
        self.members.is_empty()
    }
}
