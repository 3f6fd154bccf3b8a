//! Errors of an ACME order.

use std::error::Error;

use engenho_controller_runtime::{ControlError, Key};

use super::dns::UpdateError;

/// The reason why an order failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AcmeError {
    #[error("the directory {0:?} is not an https URL")]
    Directory(String),
    #[error("the stored ACME account is damaged: delete its Secret")]
    DamagedAccount(#[source] serde_json::Error),
    #[error("failed to open an account at {directory}")]
    Account {
        directory: String,
        source: Box<instant_acme::Error>,
    },
    #[error("the response is too large")]
    ResponseTooLarge,
    #[error("the server offers no {0} challenge")]
    NoChallenge(&'static str),
    #[error("{key} in the Secret kube-system/{secret} must be {expected}")]
    Setting {
        secret: String,
        key: &'static str,
        expected: &'static str,
    },
    #[error("the server requires an external account binding: create the Secret engenho-acme-eab in kube-system")]
    BindingRequired,
    #[error("failed to update the TXT record {record} at {nameserver}")]
    Dns {
        record: String,
        nameserver: String,
        source: Box<UpdateError>,
    },
    #[error("the server had validated {0} by DNS-01, which this namespace may not use for it")]
    ForeignProof(String),
    #[error("the Secret exists and was not issued through ACME: delete it, or choose another name")]
    ForeignSecret,
    #[error("the new certificate is unreadable or lacks a name")]
    Unusable,
    #[error("the server sent too many challenges, or a token that is too long")]
    ChallengeLimit,
    #[error("the server did not validate the names: {0}")]
    NotValidated(String),
    #[error("the new certificate was stored, but is already due for renewal: check this host's clock")]
    AlreadyDue,
    #[error("failed to store the Secret {key}")]
    Store { key: Key, source: Box<ControlError> },
    #[error("the ACME client panicked")]
    Panicked,
    #[error("the ACME server did not finish the order in time")]
    TimedOut,
    #[error(transparent)]
    Api(#[from] Box<ControlError>),
    #[error(transparent)]
    Protocol(#[from] instant_acme::Error),
    #[error("{0}")]
    Http(String),
    #[error(transparent)]
    Csr(#[from] rcgen::Error),
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
}

impl AcmeError {
    /// Returns the message, followed by those of its causes.
    pub(crate) fn with_causes(&self) -> String {
        let (mut text, mut cause) = (self.to_string(), self.source());
        while let Some(error) = cause {
            text = format!("{text}: {error}");
            cause = error.source();
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_followed_by_its_causes() {
        let error = AcmeError::Store {
            key: Key::new("a", "b"),
            source: Box::new(ControlError::Other {
                what: "no quorum".into(),
            }),
        };
        assert_eq!(error.with_causes(), "failed to store the Secret a/b: no quorum");
    }
}
