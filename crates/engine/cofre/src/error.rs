//! Errors of references, sources and their resolution. A message includes its cause, and never a secret value.

use engenho_apiserver::Status;

/// A malformed reference or path.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReferenceError {
    #[error("a reference must have the form cofre://SOURCE/PATH")]
    NoPath,
    #[error("a path must be one line of at most 1024 bytes")]
    NotOneLine,
    #[error("no part of a path may be empty, `.` or `..`")]
    Traversal,
}

/// An invalid spec of a SecretSource.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SpecError {
    #[error("must have exactly one of sops, vault and generate")]
    NotOneType,
    #[error(transparent)]
    Decode(#[from] serde_json::Error),
    #[error("{field}: {source}")]
    Field {
        field: &'static str,
        source: Box<SpecError>,
    },
    #[error("{field}: {source}")]
    Path {
        field: &'static str,
        source: ReferenceError,
    },
    #[error("{0:?} is not a duration of at least 5s, such as 10m or 720h")]
    Interval(String),
    #[error("rotation must be never, manual, quarterly, yearly or a duration: {0}")]
    Rotation(#[source] Box<SpecError>),
    #[error("charset must list at least 10 printable characters, each once; it is not a name or a range")]
    Charset,
    #[error("address {rule}")]
    Address { rule: String },
    #[error("caBundle must be PEM text, not base64 of it")]
    CaBundle,
    #[error("serviceAccountName must be a name in this namespace")]
    ServiceAccountName,
}

impl SpecError {
    /// Names the field that has this error.
    pub(crate) fn within(self, field: &'static str) -> Self {
        let source = Box::new(self);
        Self::Field { field, source }
    }
}

/// A failure to decrypt a sops file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SopsError {
    #[error("the file has too many or too large values; split it")]
    TooLarge,
    /// `place` is empty, or names the line.
    #[error("the file is neither one YAML document, nor JSON, nor dotenv{place}")]
    Syntax { place: String },
    #[error("the file was not encrypted by sops")]
    NotEncrypted,
    #[error("the key has no valid line that starts with AGE-SECRET-KEY-1")]
    NoIdentity,
    #[error("files with several key groups are not supported")]
    KeyGroups,
    #[error("the file is not encrypted for {recipient}")]
    OtherRecipient { recipient: String },
    #[error("the file's data key does not have 32 bytes")]
    DataKey,
    #[error("a path in the file is longer than {bytes_max} bytes")]
    PathTooLong { bytes_max: usize },
    #[error("the value at {path} is damaged, or was moved without sops")]
    Damaged { path: String },
    #[error("the file's MAC does not match: it was edited or reordered without sops")]
    Mac,
}

/// A failure to log in to Vault, or to read from it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VaultError {
    #[error(transparent)]
    Api(#[from] Status),
    /// The API server's reason for not issuing a ServiceAccount token.
    #[error("{0}")]
    TokenRequest(String),
    #[error("failed to log in with role {role:?}: {source}")]
    Login { role: String, source: Box<VaultError> },
    #[error("Vault's answer to the login has no token")]
    NoToken,
    #[error(transparent)]
    Request(#[from] http::Error),
    #[error("Vault at {address}: {reason}")]
    Unreachable { address: String, reason: String },
    /// The status code of an error response, with Vault's message.
    #[error("{0}")]
    Refused(String),
    #[error("Vault's answer is not JSON, or has too many values")]
    NotJson,
}

/// A failure to resolve the references of a Secret.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ResolveError {
    #[error("key {key:?}: {source}")]
    Malformed { key: String, source: ReferenceError },
    #[error("failed to resolve {reference} for key {key:?}: {source}")]
    Unresolved {
        reference: String,
        key: String,
        source: Box<ResolveError>,
    },
    #[error("the resolved values exceed {mib_max} MiB; split the Secret")]
    ValuesTooLarge { mib_max: usize },
    #[error("the sources of this Secret exceed {mib_max} MiB; split the Secret")]
    SourcesTooLarge { mib_max: usize },
    #[error(
        "the sources and values of this namespace exceed {mib_max} MiB; delete some, or move them to another namespace"
    )]
    NamespaceTooLarge { mib_max: usize },
    /// The remembered failure to open a source, or to read a secret in Vault.
    #[error("{0}")]
    Cached(String),
    #[error("the file has no single value at this path")]
    NoValue,
    #[error("a reference to Vault must end in #FIELD")]
    NoFieldName,
    #[error("the secret has no field {0:?}")]
    NoField(String),
    #[error("namespace {namespace} has no {kind} {name:?}")]
    NoObject {
        namespace: String,
        kind: &'static str,
        name: String,
    },
    #[error("ConfigMap {name:?} has no UTF-8 text under {key:?}")]
    NoConfigMapKey { name: String, key: String },
    #[error("Secret {name:?} has no key {key:?}")]
    NoSecretKey { name: String, key: String },
    #[error("the seed does not have 32 bytes")]
    Seed,
    #[error(transparent)]
    Base64(#[from] data_encoding::DecodeError),
    #[error(transparent)]
    Storage(#[from] Status),
    #[error(transparent)]
    Spec(#[from] SpecError),
    #[error(transparent)]
    Sops(#[from] SopsError),
    #[error(transparent)]
    Vault(#[from] VaultError),
    #[error(transparent)]
    Panicked(#[from] tokio::task::JoinError),
}
