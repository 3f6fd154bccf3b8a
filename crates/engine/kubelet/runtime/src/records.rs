//! What is remembered of sandboxes and containers over a restart. Fields are only ever added: the records of older
//! releases stay readable.

use std::fs;
use std::io;
use std::path::Path;

use engenho_cri::v1;
use prost::Message;

/// A sandbox.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct SandboxRecord {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    /// As it was asked for.
    #[prost(message, optional, tag = "2")]
    pub(crate) config: Option<v1::PodSandboxConfig>,
    #[prost(int64, tag = "3")]
    pub(crate) created_at: i64,
    /// Addresses of the pod, the main one first.
    #[prost(string, repeated, tag = "4")]
    pub(crate) addresses: Vec<String>,
    /// It was made completely. What was not is removed at the next start.
    #[prost(bool, tag = "5")]
    pub(crate) complete: bool,
    /// It was stopped, and its network is given back.
    #[prost(bool, tag = "6")]
    pub(crate) stopped: bool,
}

/// A container.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ContainerRecord {
    /// As the interface reports it, but for the state.
    #[prost(message, optional, tag = "1")]
    pub(crate) status: Option<v1::ContainerStatus>,
    #[prost(string, tag = "2")]
    pub(crate) sandbox: String,
    /// It was made completely.
    #[prost(bool, tag = "3")]
    pub(crate) complete: bool,
    #[prost(bool, tag = "4")]
    pub(crate) terminal: bool,
    #[prost(bool, tag = "5")]
    pub(crate) stdin: bool,
    #[prost(bool, tag = "6")]
    pub(crate) stdin_once: bool,
    /// Number of the signal that asks it to end.
    #[prost(int32, tag = "7")]
    pub(crate) stop_signal: i32,
    /// Path of its control group.
    #[prost(string, tag = "8")]
    pub(crate) group: String,
    /// Layers of the image, the top one first.
    #[prost(string, repeated, tag = "9")]
    pub(crate) layers: Vec<String>,
    /// It sees processes of others, who may therefore outlive its first process.
    #[prost(bool, tag = "10")]
    pub(crate) shared_processes: bool,
    /// Images that are mounted as volumes: directories of layers, for each.
    #[prost(message, repeated, tag = "11")]
    pub(crate) images: Vec<ImageVolume>,
}

/// An image that is mounted as a volume.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ImageVolume {
    #[prost(string, repeated, tag = "1")]
    pub(crate) layers: Vec<String>,
}

/// Reads a record; `None` if there is none, or only part of one.
pub(crate) fn read<R: Message + Default>(path: &Path) -> Option<R> {
    R::decode(fs::read(path).ok()?.as_slice()).ok()
}

/// Writes a record: whole, or not at all.
pub(crate) fn write(path: &Path, record: &impl Message) -> io::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, record.encode_to_vec())?;
    fs::rename(new, path)
}
