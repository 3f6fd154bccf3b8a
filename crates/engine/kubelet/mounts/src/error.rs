//! Volume errors, and their Event reasons and messages in upstream's format.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// A failed volume operation.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    /// A system call failed.
    #[error("failed to {action} {}: {source}", path.display())]
    Io {
        /// The operation, such as `mount`.
        action: &'static str,
        /// The path operated on.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A directory to be removed still contains a mount. Nothing was removed.
    #[error("refusing to remove {}: {} is still mounted", path.display(), mount.display())]
    Mounted {
        /// The directory to be removed.
        path: PathBuf,
        /// The first mount below it.
        mount: PathBuf,
    },
    /// An API request failed, or the object does not exist.
    #[error("{0}")]
    Api(String),
    /// A CSI driver returned an error, is not registered, or timed out.
    #[error("{0}")]
    Driver(String),
    /// The volume's configuration is invalid or cannot be applied.
    #[error("{0}")]
    Invalid(String),
    /// The operation timed out; a retry may succeed.
    #[error("{0}")]
    Timeout(String),
    /// The operation was cancelled, because the pod was deleted or the kubelet is stopping.
    #[error("volume operation was cancelled")]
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

impl From<engenho_client::Error> for VolumeError {
    /// Keeps only the message of an API error, which already names the object.
    fn from(error: engenho_client::Error) -> Self {
        match error {
            engenho_client::Error::Api(status) if !status.message.is_empty() => Self::Api(status.message),
            other => Self::Api(other.to_string()),
        }
    }
}

impl From<foundation::versioned::Error> for VolumeError {
    fn from(error: foundation::versioned::Error) -> Self {
        match error {
            foundation::versioned::Error::Io { action, path, cause } => Self::io(action, path)(cause),
            other => Self::Invalid(other.to_string()),
        }
    }
}

/// Setup failure of one volume of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeFailure {
    /// Volume name in the pod spec.
    pub volume: String,
    /// Event reason: `FailedMount`, `FailedAttachVolume` or `FailedMapVolume`. See also
    /// [`VolumeFailure::rejects_pod`].
    pub reason: &'static str,
    /// Event message.
    pub message: String,
}

/// Event reasons.
pub(crate) const FAILED_MOUNT: &str = "FailedMount";
pub(crate) const FAILED_MAP: &str = "FailedMapVolume";
/// The step and the reason of a failure to attach beyond the node's limit.
pub(crate) const ATTACH_LIMIT: &str = "VolumeAttachmentLimitExceeded";

impl VolumeFailure {
    /// Returns true if the pod must fail with this reason and message, because the node cannot attach more volumes.
    pub fn rejects_pod(&self) -> bool {
        self.reason == ATTACH_LIMIT
    }

    /// Creates the failure of a setup step, such as `MountVolume.SetUp`.
    pub(crate) fn of_step(volume: &str, step: &str, spec_name: &str, error: &VolumeError) -> Self {
        if step == ATTACH_LIMIT {
            return Self {
                volume: volume.to_owned(),
                reason: ATTACH_LIMIT,
                message: format!(
                    "Node has reached its volume attachment limit, rejecting pod. unmounted volumes=[{volume}], \
                     unattached volumes=[{volume}], failed to process volumes=[]: context deadline exceeded"
                ),
            };
        }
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

    /// Creates the failure of a volume that could not be resolved.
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

/// Failures of a pod's volume setup. Volumes that succeeded stay mounted for the next attempt.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SetUpError {
    /// The failures, to be recorded as Events of the pod.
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
