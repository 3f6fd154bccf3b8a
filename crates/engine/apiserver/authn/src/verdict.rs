//! The result of authenticating a token.

use engenho_authz::Identity;

/// A successfully authenticated token.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Accepted {
    /// The authenticated user.
    pub identity: Identity,
    /// The requested audiences that the token is valid for. Empty for token types without audiences.
    pub audiences: Vec<String>,
    /// Warnings to return to the client.
    pub warnings: Vec<String>,
    /// Audit annotations.
    pub annotations: Vec<(String, String)>,
    /// Namespace and name of the legacy token's Secret, on which the last use is recorded.
    pub used_secret: Option<(String, String)>,
}

/// The reason why a token is not authenticated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Rejected<E> {
    /// The token is not of this authenticator's type. Another authenticator may accept it.
    #[error("unrecognized token type")]
    Unknown,
    /// The token is invalid. The text is upstream's, as reported in a TokenReview.
    #[error("{text}")]
    Invalid {
        /// The error message.
        text: String,
        /// True if the rejection depends on the bound objects. A retry with fresher objects may succeed.
        by_objects: bool,
        /// As in [`Accepted`], for a legacy token that is only marked invalid. Its use delays its deletion.
        used_secret: Option<(String, String)>,
    },
    /// An object lookup failed.
    #[error("failed to look up the objects that the token is bound to")]
    Objects(E),
}

impl<E> Rejected<E> {
    /// Returns a rejection that does not depend on any object.
    pub(crate) fn invalid(text: impl Into<String>) -> Self {
        Self::Invalid {
            text: text.into(),
            by_objects: false,
            used_secret: None,
        }
    }

    /// Returns a rejection caused by the state of a bound object.
    pub(crate) fn unbound(text: impl Into<String>) -> Self {
        Self::Invalid {
            text: text.into(),
            by_objects: true,
            used_secret: None,
        }
    }
}

/// Returns the audiences in both `own` and `wanted`, without duplicates, in the order of `own`.
pub fn common_audiences(own: &[String], wanted: &[String]) -> Vec<String> {
    let mut common: Vec<String> = Vec::new();
    for audience in own {
        if wanted.contains(audience) && !common.contains(audience) {
            common.push(audience.clone());
        }
    }
    common
}
