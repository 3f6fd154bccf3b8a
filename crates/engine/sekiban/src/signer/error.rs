//! Errors of signature verification.

use std::error::Error;

/// An invalid key or trusted root, or the reason why a signature is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SignerError {
    #[error("this is a private key: use the content of cosign.pub")]
    PrivateKey,
    #[error("it has too many JSON values")]
    TooLarge,
    #[error("it is not an image signature")]
    NotImageSignature,
    #[error("it is for another digest")]
    OtherDigest,
    #[error("it is not an in-toto statement")]
    NotInToto,
    #[error("it was not made with this key")]
    OtherKey,
    #[error("its statement has too many JSON values")]
    StatementTooLarge,
    #[error("it is by {identity}")]
    OtherIdentity { identity: String },
    #[error("must be a public key in PEM")]
    PublicKey(#[source] sigstore_verify::types::Error),
    #[error("must be the content of a trusted_root.json")]
    TrustedRoot(#[source] sigstore_verify::trust_root::Error),
    #[error("it has invalid base64")]
    Base64(#[source] data_encoding::DecodeError),
    #[error("it is not JSON")]
    Json(#[source] serde_json::Error),
    #[error("its statement is not valid")]
    Statement(#[source] serde_json::Error),
    #[error("it has no annotation {name}")]
    MissingAnnotation { name: String },
    #[error("a key has no identity")]
    NotKeyless,
    #[error("its certificate has no identity")]
    NoIdentity,
    #[error(transparent)]
    LogId(#[from] data_encoding::DecodeError),
    #[error(transparent)]
    Format(#[from] sigstore_verify::types::Error),
    #[error(transparent)]
    Crypto(#[from] sigstore_verify::crypto::Error),
    #[error(transparent)]
    Verifier(#[from] sigstore_verify::Error),
}

impl SignerError {
    /// Returns the message followed by its causes, separated by colons.
    pub(crate) fn with_causes(&self) -> String {
        let causes = std::iter::successors(self.source(), |&cause| cause.source());
        causes.fold(self.to_string(), |text, cause| format!("{text}: {cause}"))
    }
}
