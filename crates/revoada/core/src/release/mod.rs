//! Signed releases: release keys, manifests, and their records in the chain. See docs/UPGRADES.md.
//!
//! Keys are Ed25519 in PEM, and a signature is the 64 raw bytes over the manifest, so `openssl` can make and verify both.

mod history;
mod key;
mod manifest;
mod record;
#[cfg(test)]
mod tests;

pub use history::{ApprovedUpgrade, ReleaseHistory, verified_reason};
pub use key::{ReleaseKey, ReleaseSigner};
pub use manifest::{Manifest, SignedManifest};
pub use record::{Approval, ReleaseRecord};

/// File name of a manifest.
pub const MANIFEST_FILE: &str = "MANIFEST";
/// File name of a manifest's signature.
pub const SIGNATURE_FILE: &str = "MANIFEST.sig";
/// Maximum size of a manifest, which has to fit into a block.
pub const MANIFEST_BYTES_MAX: usize = 8 * 1024;
/// Maximum size of a key file.
pub const KEY_FILE_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of release keys of a cluster.
pub const KEYS_MAX: usize = 8;

/// Error reading or verifying a key, a manifest or a binary.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReleaseError {
    /// The input exceeds its size limit.
    #[error("it is larger than {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
    /// The input has no public key, or one of another algorithm.
    #[error("it is not an Ed25519 public key in PEM: give the output of `openssl pkey -in KEY -pubout`")]
    NotPublicKey,
    /// A private key was given in place of a public one.
    #[error("it has a private key: give the output of `openssl pkey -in KEY -pubout`")]
    PrivateKey,
    /// The input has no usable private key.
    #[error(
        "it is not one unencrypted Ed25519 private key in PEM: use the output of `openssl genpkey -algorithm ed25519`"
    )]
    NotPrivateKey,
    /// There are more than [`KEYS_MAX`] keys.
    #[error("there can be at most {KEYS_MAX} release keys: remove one first")]
    TooManyKeys,
    /// The first line is not the header of a known format.
    #[error("it does not start with `engenho-release 1`")]
    NotManifest,
    /// A line of a manifest is malformed, or repeats an entry.
    #[error("line {line} is malformed or repeats an entry")]
    BadLine {
        /// Line number, from 1.
        line: usize,
    },
    /// A manifest lacks its version.
    #[error("it names no version")]
    NoVersion,
    /// A signature has the wrong length.
    #[error("its signature has {bytes} bytes, and an Ed25519 signature has 64")]
    SignatureLength {
        /// The length found.
        bytes: usize,
    },
    /// No key verifies the signature.
    #[error("it is not signed by a release key, or was changed after it was signed")]
    BadSignature,
    /// The manifest has no binary for the architecture.
    #[error("the manifest of {version} lists no binary for {architecture}")]
    NoBinary {
        /// The manifest's version.
        version: String,
        /// The binary's architecture.
        architecture: String,
    },
    /// The binary has another hash than its manifest lists.
    #[error("its SHA-256 differs from that of the {architecture} binary in the manifest of {version}")]
    OtherBinary {
        /// The manifest's version.
        version: String,
        /// The binary's architecture.
        architecture: String,
    },
    /// The manifest is for another version.
    #[error("the manifest is that of {signed}, not of {version}")]
    OtherVersion {
        /// The manifest's version.
        signed: String,
        /// The version of the binary or the upgrade.
        version: String,
    },
    /// The cluster has release keys, and the upgrade has no manifest.
    #[error("the cluster has a release key, and the upgrade has no signed manifest")]
    Unsigned,
    /// The signer is no longer a release key.
    #[error("the release key {key} was removed")]
    KeyRemoved {
        /// The signer.
        key: ReleaseKey,
    },
}

/// Returns the input without a leading byte order mark.
fn without_bom(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

fn check_size(bytes: &[u8], bytes_max: usize) -> Result<(), ReleaseError> {
    match bytes.len() <= bytes_max {
        true => Ok(()),
        false => Err(ReleaseError::TooLarge { bytes_max }),
    }
}

fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    data_encoding::HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}
