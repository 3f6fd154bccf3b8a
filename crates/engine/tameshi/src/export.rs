//! The file of `engenho chain export`: a chain bundle, with one more field if it has attachments.

use revoada_core::chain::{BUNDLE_BYTES_MAX, Bundle, BundleError, BundleFault, SplitBrainProof};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::ReceiptProof;

/// Unverified evidence that refers to a chain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Attachments {
    /// Checkpoints with the cosignatures of outside witnesses.
    pub cosigned: Vec<String>,
    /// Receipts of admitted workloads.
    pub receipts: Vec<ReceiptProof>,
    /// Two conflicting sealed blocks.
    pub fork: Option<SplitBrainProof>,
}

/// A chain and its attachments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    pub bundle: Bundle,
    pub attachments: Attachments,
}

/// The bundle's fields stay as they are written, because it checks their spelling.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    format: Box<RawValue>,
    genesis: Box<RawValue>,
    blocks: Box<RawValue>,
    seals: Box<RawValue>,
    checkpoint: Box<RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    attachments: Option<Attachments>,
}

fn malformed(error: serde_json::Error) -> BundleError {
    BundleFault::Json(error.to_string()).into()
}

fn check_size(bytes: usize) -> Result<(), BundleFault> {
    if bytes > BUNDLE_BYTES_MAX {
        Err(BundleFault::TooLarge { bytes })
    } else {
        Ok(())
    }
}

impl Export {
    /// Encodes the file. Without attachments, it is a plain bundle.
    pub fn to_json(&self) -> Result<String, BundleError> {
        let mut file: File = serde_json::from_str(&self.bundle.to_json()?).map_err(malformed)?;
        file.attachments = Some(self.attachments.clone()).filter(|attachments| *attachments != Attachments::default());
        let json = serde_json::to_string(&file).map_err(malformed)? + "\n";
        check_size(json.len())?;
        Ok(json)
    }

    /// Parses a file. Checks only the syntax.
    pub fn from_json(bytes: &[u8]) -> Result<Self, BundleError> {
        check_size(bytes.len())?;
        let mut file: File = serde_json::from_slice(bytes).map_err(malformed)?;
        let attachments = file.attachments.take().unwrap_or_default();
        let bundle = Bundle::from_json(&serde_json::to_vec(&file).map_err(malformed)?)?;
        Ok(Self { bundle, attachments })
    }
}
