//! The names on which the kubelet and the API server agree for Secrets that hold references (cofre).

/// A Secret's values are references only if this annotation is `true`. A resolved copy does not have it.
pub const ANNOTATION: &str = "cofre.engenho.io/references";

/// The query parameter with which a kubelet gets the resolved copy.
pub const RESOLVE_PARAMETER: &str = "resolveReferences";
