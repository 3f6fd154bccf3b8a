//! Why volumes are not ready, in the words that users know from events.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// Why something could not be done with a volume.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// The kernel refused.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// What was tried, e.g. `mount`.
        action: &'static str,
        /// With what.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// Something is still mounted where files are to be removed. Nothing was removed.
    #[error("{} is not removed: {} is still mounted", path.display(), mount.display())]
    Mounted {
        /// What was to be removed.
        path: PathBuf,
        /// The first mount below it.
        mount: PathBuf,
    },
    /// The API server refused, or has no such object.
    #[error("{0}")]
    Api(String),
    /// A storage driver refused, is not there, or did not answer in time.
    #[error("{0}")]
    Driver(String),
    /// It cannot be done as it is asked for.
    #[error("{0}")]
    Invalid(String),
    /// It did not come about in time; another attempt may succeed.
    #[error("{0}")]
    Timeout(String),
    /// The pod was given up, or the agent ends.
    #[error("given up before it was done")]
    Stopped,
}

impl VolumeError {
    pub(crate) fn io(action: &'static str, path: impl AsRef<Path>) -> impl FnOnce(io::Error) -> Self {
        let path = path.as_ref().to_owned();
        move |source| Self::Io { action, path, source }
    }

    pub(crate) fn os(action: &'static str, path: impl AsRef<Path>) -> impl FnOnce(rustix::io::Errno) -> Self {
        let wrap = Self::io(action, path);
        move |errno| wrap(errno.into())
    }
}

impl From<kube::Error> for VolumeError {
    /// Of an answer of the API server only the message: it names the object.
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) if !status.message.is_empty() => Self::Api(status.message),
            other => Self::Api(other.to_string()),
        }
    }
}

/// One volume of a pod that is not ready.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeFailure {
    /// As the pod calls it.
    pub volume: String,
    /// Reason of the event: `FailedMount`, `FailedAttachVolume` or `FailedMapVolume`.
    pub reason: &'static str,
    /// For people.
    pub message: String,
}

/// Event reasons.
pub(crate) const FAILED_MOUNT: &str = "FailedMount";
pub(crate) const FAILED_MAP: &str = "FailedMapVolume";

impl VolumeFailure {
    /// A step of setting up a volume failed: `step` as in `MountVolume.SetUp`.
    pub(crate) fn of_step(volume: &str, step: &str, spec_name: &str, error: &VolumeError) -> Self {
        let reason = if step.starts_with("MapVolume") {
            FAILED_MAP
        } else {
            FAILED_MOUNT
        };
        Self {
            volume: volume.to_owned(),
            reason,
            message: format!("{step} failed for volume {spec_name:?} : {error}"),
        }
    }

    /// It is not clear yet what the volume is.
    pub(crate) fn unprocessed(volume: &str, error: &str) -> Self {
        Self {
            volume: volume.to_owned(),
            reason: FAILED_MOUNT,
            message: format!(
                "Unable to attach or mount volumes: unmounted volumes=[{volume}], unattached volumes=[], failed to \
                 process volumes=[{volume}]: {error}"
            ),
        }
    }
}

/// The volumes of a pod that are not ready, each with its reason. Those that are ready stay so for the next attempt.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SetUpError {
    /// To be told as events of the pod.
    pub failures: Vec<VolumeFailure>,
}

impl fmt::Display for SetUpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, failure) in self.failures.iter().enumerate() {
            let between = if at == 0 { "" } else { "; " };
            write!(f, "{between}{}", failure.message)?;
        }
        Ok(())
    }
}

impl std::error::Error for SetUpError {}
