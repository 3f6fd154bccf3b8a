//! The input and result types of authorization.

use std::collections::BTreeMap;

/// An authenticated user (upstream `user.Info`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Identity {
    /// User name, e.g. `system:node:web-1`.
    pub user: String,
    /// UID of the user, or empty if the authenticator provides none.
    pub uid: String,
    /// Groups, in the authenticator's order.
    pub groups: Vec<String>,
    /// Extra attributes. Keys are lower case.
    pub extra: BTreeMap<String, Vec<String>>,
}

impl Identity {
    /// Returns true if the user is a member of `group`.
    pub fn in_group(&self, group: &str) -> bool {
        self.groups.iter().any(|g| g == group)
    }
}

/// The attributes of a request (upstream `authorizer.Attributes`).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Attributes {
    /// The requesting user.
    pub identity: Identity,
    /// Lower-case verb: `get`, `list`, `watch`, `create`, ... or, for a path, the lower-case HTTP method.
    pub verb: String,
    /// True for a resource request. For a non-resource request, only `verb` and `path` apply.
    pub resource_request: bool,
    /// API group, empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Plural resource name.
    pub resource: String,
    /// Subresource, empty for none.
    pub subresource: String,
    /// Namespace, empty for cluster scope or all namespaces.
    pub namespace: String,
    /// Object name, empty for a collection or a name the server generates.
    pub name: String,
    /// Path of the URL.
    pub path: String,
    /// The field selector of a list or watch, as sent.
    pub field_selector: String,
    /// The label selector of a list or watch, as sent.
    pub label_selector: String,
}

/// The verdict of one authorizer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// Allows the request.
    Allow,
    /// Denies the request without consulting later authorizers.
    Deny,
    /// Passes the request to the next authorizer.
    NoOpinion,
}

/// A verdict with its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The verdict.
    pub verdict: Verdict,
    /// Human-readable reason. May be empty.
    pub reason: String,
    /// An error that occurred during evaluation.
    pub error: Option<String>,
}

impl Decision {
    /// Returns an `Allow` decision.
    pub fn allow(reason: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::Allow,
            reason: reason.into(),
            error: None,
        }
    }

    /// Returns a `Deny` decision.
    pub fn deny(reason: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::Deny,
            reason: reason.into(),
            error: None,
        }
    }

    /// Returns a `NoOpinion` decision.
    pub fn no_opinion(reason: impl Into<String>) -> Self {
        Self {
            verdict: Verdict::NoOpinion,
            reason: reason.into(),
            error: None,
        }
    }

    /// Attaches an evaluation error.
    #[must_use]
    pub fn with_error(self, error: impl Into<String>) -> Self {
        Self {
            error: Some(error.into()),
            ..self
        }
    }

    /// Returns true if the request is allowed.
    pub fn allowed(&self) -> bool {
        self.verdict == Verdict::Allow
    }
}
