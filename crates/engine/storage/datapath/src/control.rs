//! Messages of the control socket: one JSON request and one JSON response on each connection.
//!
//! A member takes over the helper of an adjacent release, so `info`, `restart` and `stop` never change.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use engenho_blockdev::Processes;
use engenho_replication::{Record, Report};
use foundation::helper::{self, Helper};
use serde::{Deserialize, Serialize};

/// The hidden subcommand that runs the data path.
pub const COMMAND: &str = "volume-data-path";

/// The hidden subcommand that holds the devices, and starts the data path again after each exit.
pub const KEEPER_COMMAND: &str = "volume-keeper";

pub(crate) const PROCESSES: Processes = Processes {
    keeper: Helper {
        subcommand: KEEPER_COMMAND,
        process_name: c"engenho-volkeep",
        reaper_name: "volume keeper reaper",
    },
    server: Helper {
        subcommand: COMMAND,
        process_name: c"engenho-volumes",
        reaper_name: "volume data path reaper",
    },
};

pub(crate) const SOCKET: &str = "data-path.sock";
/// The [`Config`], beside the socket.
pub(crate) const CONFIG_FILE: &str = "data-path.json";

/// The version of these messages.
pub(crate) const PROTOCOL: u32 = 1;

/// The time after which a watch returns without a change.
pub(crate) const WATCH_MAX: Duration = Duration::from_secs(10);

/// Time allowed for each of the two steps of a stop, and for an earlier process to finish its exit.
pub(crate) const STOP_STEP_MAX: Duration = Duration::from_secs(10);

/// Settings of a node's data path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Config {
    /// This node's name in the records.
    pub node: String,
    /// The root of the replica store.
    pub store: PathBuf,
    /// The persistent directory for the key and the assignments.
    pub state: PathBuf,
    /// The address for peers. Port 0 selects a free port, and the same one after a restart if it is still free.
    pub listen: SocketAddr,
}

/// The features that a volume may use. The default is what every release can take over.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeOptions {
    /// Whether snapshots, and the state before a resync, are stored as copy-on-write layers.
    pub allows_layers: bool,
    /// Whether the volume has a file system, so that a [view](crate::Client::take_view) can be a block device.
    pub has_file_system: bool,
    /// Whether only a deleted claim keeps the volume, so that it needs no thread or open file while it has no work.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_kept: bool,
}

/// The identity of a running helper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Info {
    /// The version of the control messages.
    pub protocol: u32,
    pub pid: u32,
    /// See [`helper::binary`].
    pub binary: (u64, u64),
    pub config: Config,
    /// The public key by which peers authenticate this node.
    pub key: String,
    /// The port on which peers connect.
    pub port: u16,
}

/// The state of every assigned volume.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// Changes with everything except the statistics and `thread_failure`, and with each start of the helper. It is never 0.
    pub revision: u64,
    pub volumes: BTreeMap<String, VolumeStatus>,
    /// The error of a device's or a replica's thread that this process failed to start. The helper has no log.
    pub thread_failure: Option<String>,
}

/// The state of one volume on this node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct VolumeStatus {
    /// The node's report to the planner. `None` while the volume starts: keep the published one.
    pub report: Option<Report>,
    pub device: Option<Device>,
    /// A current failure, for an Event.
    pub problem: Option<String>,
    /// Whether the other copies have not renewed the lease in time. See [`crate::Client::renew_lease`].
    pub needs_renewal: bool,
    pub statistics: Statistics,
}

/// The block device of an attached volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Device {
    pub path: PathBuf,
    pub size_bytes: u64,
    /// The device fails all I/O for good. Unmount and close it, and open a new one.
    pub failed: bool,
}

/// Counters of one volume since the helper started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Statistics {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
    pub flushes: u64,
    /// Requests of the device that failed.
    pub io_errors: u64,
    /// Operations of the local replica that found the host's disk full.
    pub no_space_errors: u64,
    /// Operations of the local replica that found corrupt data.
    pub checksum_errors: u64,
    /// Replication traffic to peers.
    pub sent_bytes: u64,
    /// Replication traffic from peers.
    pub received_bytes: u64,
}

/// The reason why the helper refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Refusal {
    /// The volume is not assigned to this node.
    UnknownVolume,
    /// The request can succeed after the record or the peers have progressed.
    NotReady,
    /// The device is in use.
    Busy,
    /// The request is malformed.
    Invalid,
    /// The request failed on the host.
    #[serde(other)]
    Failed,
}

/// The failure of a request to the helper.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to reach the volume data path: {0}")]
    Io(io::Error),
    #[error("{message}")]
    Refused { reason: Refusal, message: String },
}

// With `#[from]`, a chain of errors would repeat the cause.
impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl Error {
    /// Returns whether no helper is running, or it exited during the request.
    pub fn is_absent(&self) -> bool {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected, UnexpectedEof};
        matches!(self, Self::Io(error) if helper::is_absent(error)
            || matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected | UnexpectedEof))
    }

    /// Returns whether the helper is slow or hung.
    pub fn is_unanswered(&self) -> bool {
        matches!(self, Self::Io(error) if helper::is_unanswered(error))
    }

    /// Returns the reason, if the helper refused the request.
    pub fn refusal(&self) -> Option<Refusal> {
        match self {
            Self::Io(_) => None,
            Self::Refused { reason, .. } => Some(*reason),
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Request {
    Info,
    /// Leaves the devices to a new process, which runs `program` and reads the configuration again.
    Restart {
        program: PathBuf,
    },
    /// Closes the devices and exits.
    Stop,
    StopIfUnused,
    Watch {
        seen: u64,
    },
    Assign {
        volume: String,
        record: Record,
    },
    Configure {
        volume: String,
        options: VolumeOptions,
    },
    Forget {
        volume: String,
    },
    OpenDevice {
        volume: String,
    },
    FailDevice {
        volume: String,
    },
    RenewLease {
        volume: String,
        asked_ms: u64,
    },
    CloseDevice {
        volume: String,
    },
    TakeExport {
        volume: String,
        id: String,
        #[serde(default)]
        may_be_device: bool,
    },
    Export {
        volume: String,
        id: String,
    },
    DropExport {
        volume: String,
        id: String,
    },
    Reclaim {
        bytes: u64,
    },
}

pub(crate) type Response<T> = Result<T, Refused>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Refused {
    pub reason: Refusal,
    pub message: String,
}

impl Refusal {
    pub(crate) fn because(self, message: impl Into<String>) -> Refused {
        Refused {
            reason: self,
            message: message.into(),
        }
    }
}

/// Returns a function that describes the failure of `action` on the host.
pub(crate) fn failed_to<E: std::fmt::Display>(action: &str) -> impl FnOnce(E) -> Refused {
    move |error| Refusal::Failed.because(format!("failed to {action}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_between_releases_keep_their_encoding() {
        let requests = [Request::Info, Request::Restart { program: "/p".into() }, Request::Stop];
        assert_eq!(
            serde_json::to_string(&requests).unwrap(),
            r#"["info",{"restart":{"program":"/p"}},"stop"]"#
        );
        let info = r#"{"Ok":{"protocol":2,"pid":7,"binary":[1,2],"key":"k","port":9,"later":true,
            "config":{"node":"a","store":"/s","state":"/t","listen":"[::]:9"}}}"#;
        assert_eq!(
            serde_json::from_str::<Response<Info>>(info).unwrap().unwrap().protocol,
            2
        );
        assert_eq!(serde_json::from_str::<Refusal>(r#""later""#).unwrap(), Refusal::Failed);
    }
}
