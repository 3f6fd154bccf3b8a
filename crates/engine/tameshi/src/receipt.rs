//! Receipts: the record that a workload was admitted with these images under these policies.

use engenho_apimachinery::storage_key;
use revoada_core::chain::{AccessChange, Block, Bundle, Event};
use serde::{Deserialize, Serialize};

use crate::tree::{self, Hash, Tree};

/// The API group of receipts.
pub const GROUP: &str = "tameshi.engenho.io";
/// Their prefix in the store.
pub const PREFIX: &str = storage_key::RECEIPTS;
/// The definition of the kind, for the API server.
pub const KINDS: &str = include_str!("kinds.yaml");

/// The `spec` of a Receipt object. `kinds.yaml` describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Receipt {
    pub workload: Workload,
    pub admitted_at: String,
    pub user: String,
    pub images: Vec<String>,
    pub pod_spec_hash: Hash,
    pub verdicts: Vec<Verdict>,
}

/// The admitted object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Workload {
    pub kind: String,
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// One policy's verdict on one image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Verdict {
    pub image: String,
    pub policy: String,
    pub policy_hash: Hash,
    /// `None` if the image failed a policy that only warns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signer: Option<String>,
}

/// The `status` of a Receipt object: its place in a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Inclusion {
    pub block: u64,
    pub index: usize,
    pub path: Vec<Hash>,
}

/// A receipt with its proof. It decodes from a Receipt object that has a status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptProof {
    pub spec: Receipt,
    pub status: Inclusion,
}

impl Receipt {
    /// Returns the root of the tree over the admission, the images, the pod spec and the verdicts.
    pub fn root(&self) -> Hash {
        let admission = Hash::of_json(&(&self.workload, &self.admitted_at, &self.user));
        Tree::new([
            admission,
            Hash::of_json(&self.images),
            self.pod_spec_hash,
            Hash::of_json(&self.verdicts),
        ])
        .root()
    }
}

impl ReceiptProof {
    /// Checks the proof against a verified bundle, and returns the sealed block that covers the receipt.
    pub fn verify<'a>(&self, bundle: &'a Bundle) -> Result<&'a Block, String> {
        let Inclusion {
            block: number,
            index,
            path,
        } = &self.status;
        let Workload {
            kind, namespace, name, ..
        } = &self.spec.workload;
        let covers = |block: &&Block| match block.event {
            Event::Access {
                change: AccessChange::Receipts { root, count },
                ..
            } if block.index == *number => {
                tree::root_from(self.spec.root(), *index, count as usize, path) == Some(Hash(root.0))
            }
            _ => false,
        };
        match bundle.blocks.iter().find(covers) {
            Some(block) if bundle.seals.iter().any(|seal| seal.index >= *number) => Ok(block),
            Some(_) => Err(format!(
                "block {number}, which has the receipt of {kind} {namespace}/{name}, is not sealed"
            )),
            None => Err(format!(
                "the receipt of {kind} {namespace}/{name} is not in block {number}"
            )),
        }
    }
}
