//! Where the last words of a container are.

use std::path::PathBuf;

use engenho_cri::v1::ContainerStatus;

use crate::record::ContainerRecord;

/// At most so much of the end of the file is read, in bytes.
pub const FILE_BYTES_MAX: usize = 4096;
/// At most so much of the end of the log is read, in bytes.
pub const LOG_BYTES_MAX: usize = 2048;
/// At most so many lines of the end of the log are read.
pub const LOG_LINES_MAX: usize = 80;

/// What to read for a container that ended. The end of the file counts; if there is none or it is empty, that of the
/// log, if one is named.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageSource {
    /// The file on the host that the container had for its last words.
    pub file: Option<PathBuf>,
    /// Its log on the host, in the format of runtimes.
    pub log: Option<PathBuf>,
}

/// Where to read the last words of a container that ended.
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
