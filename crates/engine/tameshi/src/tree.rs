//! The Merkle tree of receipts: a leaf is BLAKE3(0x00, hash), a node is BLAKE3(0x01, left, right), and an odd node moves
//! up unchanged.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A BLAKE3 hash, written as `blake3:HEX`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Hash(pub [u8; 32]);

impl Hash {
    /// Hashes a value as compact JSON with sorted keys.
    pub fn of_json(value: &impl Serialize) -> Self {
        let mut value = serde_json::json!(value);
        value.sort_all_objects();
        Self::of(&[value.to_string().as_bytes()])
    }

    fn of(parts: &[&[u8]]) -> Self {
        Self(blake3::hash(&parts.concat()).into())
    }

    fn leaf(&self) -> Self {
        Self::of(&[&[0], &self.0])
    }

    fn node(&self, right: &Self) -> Self {
        Self::of(&[&[1], &self.0, &right.0])
    }

    /// Returns the hexadecimal digits.
    pub fn hex(&self) -> String {
        data_encoding::HEXLOWER.encode(&self.0)
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "blake3:{}", self.hex())
    }
}

impl From<Hash> for String {
    fn from(hash: Hash) -> Self {
        hash.to_string()
    }
}

impl TryFrom<String> for Hash {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let hash = text
            .strip_prefix("blake3:")
            .and_then(|hex| blake3::Hash::from_hex(hex).ok());
        hash.map(|hash| Self(hash.into()))
            .ok_or("a hash must be `blake3:` and 64 hexadecimal digits")
    }
}

/// All levels of a tree, from the leaves up.
pub struct Tree(Vec<Vec<Hash>>);

impl Tree {
    /// Builds the tree over these hashes.
    pub fn new(hashes: impl IntoIterator<Item = Hash>) -> Self {
        let mut levels = vec![Vec::from_iter(hashes.into_iter().map(|hash| hash.leaf()))];
        while let Some(level) = levels.last().filter(|level| level.len() > 1) {
            let parent = |pair: &[Hash]| pair.get(1).map_or(pair[0], |right| pair[0].node(right));
            levels.push(level.chunks(2).map(parent).collect());
        }
        Self(levels)
    }

    /// Returns the root. That of an empty tree is the hash of no bytes.
    pub fn root(&self) -> Hash {
        self.0
            .last()
            .and_then(|top| top.first().copied())
            .unwrap_or_else(|| Hash::of(&[]))
    }

    /// Returns the siblings on the way from a leaf to the root.
    pub fn path(&self, index: usize) -> Vec<Hash> {
        let levels = self.0.iter().enumerate();
        levels
            .filter_map(|(height, level)| level.get((index >> height) ^ 1).copied())
            .collect()
    }
}

/// Returns the root that a path leads to, or `None` if it does not fit leaf `index` of `count`.
pub fn root_from(hash: Hash, mut index: usize, mut count: usize, path: &[Hash]) -> Option<Hash> {
    let (mut node, mut path) = ((index < count).then(|| hash.leaf())?, path.iter());
    while count > 1 {
        if index % 2 == 1 {
            node = path.next()?.node(&node);
        } else if index + 1 < count {
            node = node.node(path.next()?);
        }
        (index, count) = (index / 2, count.div_ceil(2));
    }
    path.next().is_none().then_some(node)
}
