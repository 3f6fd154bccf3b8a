//! The names in a Secret that holds a service account's token.

/// The Secret's type.
pub const TYPE: &str = "kubernetes.io/service-account-token";
/// Annotation with the service account's name.
pub const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// Annotation with the service account's UID.
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// Label with the date on which the token was last used.
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// Label with the date since which the token is rejected.
pub const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
