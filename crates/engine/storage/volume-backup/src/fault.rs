//! Errors that keep their kind between a job, its member and a relay.

use engenho_restic::relay;
use serde::{Deserialize, Serialize};

/// The volume's snapshot ended early, which explains the reader's I/O errors.
#[derive(Debug, thiserror::Error)]
#[error("the volume's snapshot did not last for the backup: {0}")]
pub(crate) struct SnapshotLost(pub String);

/// An error on the wire.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Fault {
    /// With the cause.
    SnapshotLost(String),
    /// An error of the repository, with its context, the outermost first.
    Repository(relay::Fault, Vec<String>),
    /// 0.4.0 sends and reads only this.
    #[serde(untagged)]
    Other(String),
}

impl From<&anyhow::Error> for Fault {
    fn from(error: &anyhow::Error) -> Self {
        if let Some(SnapshotLost(cause)) = error.downcast_ref() {
            return Self::SnapshotLost(cause.clone());
        }
        let Some(cause) = error.downcast_ref::<engenho_restic::Error>() else {
            return Self::Other(format!("{error:#}"));
        };
        let context = error.chain().take_while(|link| !link.is::<engenho_restic::Error>());
        Self::Repository(cause.clone().into(), context.map(ToString::to_string).collect())
    }
}

impl Fault {
    /// Returns an error with the original's text, in which `downcast_ref` finds the kind.
    pub(crate) fn into_error(self) -> anyhow::Error {
        match self {
            Self::SnapshotLost(cause) => SnapshotLost(cause).into(),
            Self::Repository(fault, context) => {
                let cause = anyhow::Error::new(engenho_restic::Error::from(fault));
                context.into_iter().rev().fold(cause, |error, text| error.context(text))
            }
            Self::Other(message) => anyhow::Error::msg(message),
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_restic::Error;

    use super::*;

    fn received(error: &anyhow::Error) -> anyhow::Error {
        let json = serde_json::to_string(&Fault::from(error)).unwrap();
        let received = serde_json::from_str::<Fault>(&json).unwrap().into_error();
        assert_eq!(format!("{received:#}"), format!("{error:#}"));
        received
    }

    #[test]
    fn kind_and_text_survive_the_wire() {
        assert!(received(&SnapshotLost("the disk is full".into()).into()).is::<SnapshotLost>());
        let locked = anyhow::Error::new(Error::Locked { holder: "n1".into() });
        let locked = received(&locked.context("failed to open").context("control member n2"));
        assert!(matches!(locked.downcast_ref(), Some(Error::Locked { .. })));
    }

    #[test]
    fn other_error_is_a_plain_string_as_in_0_4_0() {
        let error = anyhow::anyhow!("timed out");
        assert_eq!(serde_json::to_string(&Fault::from(&error)).unwrap(), r#""timed out""#);
        assert!(!received(&error).is::<SnapshotLost>());
    }
}
