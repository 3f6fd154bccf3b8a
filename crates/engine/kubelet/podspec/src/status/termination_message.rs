//! Source of a container's termination message.

use std::path::PathBuf;

use engenho_cri::v1::ContainerStatus;

use crate::record::ContainerRecord;

/// Maximum number of bytes read from the end of the termination message file.
pub const FILE_BYTES_MAX: usize = 4096;
/// Maximum number of bytes read from the end of the log.
pub const LOG_BYTES_MAX: usize = 2048;
/// Maximum number of lines read from the end of the log.
pub const LOG_LINES_MAX: usize = 80;

/// Files to read a termination message from. The tail of `file` is used; if that is missing or empty, the tail of
/// `log`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageSource {
    /// Host path of the file mounted at `terminationMessagePath`.
    pub file: Option<PathBuf>,
    /// Host path of the container's CRI log, if `FallbackToLogsOnError` applies.
    pub log: Option<PathBuf>,
}

/// Returns the files that hold an exited container's termination message.
pub fn message_source(container: &ContainerStatus) -> MessageSource {
    let record = ContainerRecord::read(&container.labels, &container.annotations);
    let path = record.termination_message_path;
    let mut mounts = container.mounts.iter();
    let mount = mounts.find(|mount| !path.is_empty() && mount.container_path == path);
    // A container that never ran has no log.
    let has_failed = container.exit_code != 0 && container.reason != "ContainerCannotRun";
    let log = Some(&container.log_path).filter(|log| record.logs_on_error && has_failed && !log.is_empty());
    MessageSource {
        file: mount.map(|mount| PathBuf::from(&mount.host_path)),
        log: log.map(PathBuf::from),
    }
}
