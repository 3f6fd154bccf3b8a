//! Persistent sandbox and container records (protobuf). Fields are only ever added, so that records of older releases
//! stay readable.

use std::io;
use std::path::Path;

use engenho_cri::v1;
use foundation::{file, input};
use prost::Message;

/// Persistent state of a sandbox.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SandboxRecord {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// The config from RunPodSandbox.
    #[prost(message, optional, tag = "2")]
    pub(crate) config: Option<v1::PodSandboxConfig>,
    #[prost(int64, tag = "3")]
    pub(crate) created_at: i64,
    /// Pod IPs, primary first.
    #[prost(string, repeated, tag = "4")]
    pub(crate) addresses: Vec<String>,
    /// True once creation has finished. Incomplete sandboxes are removed at the next start.
    #[prost(bool, tag = "5")]
    pub(crate) complete: bool,
    /// True once the sandbox is stopped and its network released.
    #[prost(bool, tag = "6")]
    pub(crate) stopped: bool,
    /// The runtime handler.
    #[prost(string, tag = "7")]
    pub(crate) handler: String,
}

/// Persistent state of a container.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ContainerRecord {
    /// The CRI status, without the state fields.
    #[prost(message, optional, tag = "1")]
    pub(crate) status: Option<v1::ContainerStatus>,
    #[prost(string, tag = "2")]
    pub(crate) sandbox: String,
    /// True once creation has finished.
    #[prost(bool, tag = "3")]
    pub(crate) complete: bool,
    #[prost(bool, tag = "4")]
    pub(crate) terminal: bool,
    #[prost(bool, tag = "5")]
    pub(crate) stdin: bool,
    #[prost(bool, tag = "6")]
    pub(crate) stdin_once: bool,
    /// Stop signal number.
    #[prost(int32, tag = "7")]
    pub(crate) stop_signal: i32,
    /// cgroup path.
    #[prost(string, tag = "8")]
    pub(crate) group: String,
    /// Image layer directories, topmost first.
    #[prost(string, repeated, tag = "9")]
    pub(crate) layers: Vec<String>,
    /// True if the container has no PID namespace of its own, so that its processes can outlive its init process.
    #[prost(bool, tag = "10")]
    pub(crate) shared_processes: bool,
    /// Image volumes, each with its layer directories.
    #[prost(message, repeated, tag = "11")]
    pub(crate) images: Vec<ImageVolume>,
}

/// An image that is mounted as a volume.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ImageVolume {
    #[prost(string, repeated, tag = "1")]
    pub(crate) layers: Vec<String>,
}

/// Reads a record. Returns `None` if the file is missing, empty or cannot be decoded. Records are not fsynced, because no
/// container outlives a power failure. That can leave an empty file, which protobuf would decode as a record without an ID.
pub(crate) fn read<R: Message + Default>(path: &Path) -> Option<R> {
    let content = input::read(path, input::FILE_BYTES_MAX)
        .ok()
        .filter(|content| !content.is_empty())?;
    R::decode(content.as_slice()).ok()
}

/// Writes a record atomically.
pub(crate) fn write(path: &Path, record: &impl Message) -> io::Result<()> {
    replace(path, record.encode_to_vec())
}

/// Replaces a file atomically. A failure, such as a full disk, leaves no temporary file.
pub(crate) fn replace(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    file::replace_volatile(path, content, file::PUBLIC)
}

#[cfg(test)]
mod tests {
    #[test]
    fn record_torn_by_a_power_failure_counts_as_missing() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("record");
        for torn in [&[][..], &[0; 64]] {
            std::fs::write(&path, torn).expect("a file");
            assert!(super::read::<super::SandboxRecord>(&path).is_none());
        }
    }

    #[test]
    fn failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("record");
        std::fs::create_dir(&path).expect("a directory in the file's place");
        assert!(super::replace(&path, "content").is_err());
        assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 1);
    }
}
