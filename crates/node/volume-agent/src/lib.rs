//! The node's side of the volume provisioner: the CSI node service and the data path's supervisor.
//!
//! | Module | Job |
//! |---|---|
//! | `offer` | Publishes the free space, key and address in the Node |
//! | `objects` | Watches the Volumes, and writes this node's status in them |
//! | `supervisor` | Keeps the data path running while the node has volumes |
//! | `port` | Chooses the replication port |
//! | `worker` | Passes one volume's record to the data path, and its report back |
//! | `csi`, `staging` | Mount volumes for the kubelet |
//! | `closing` | Remembers the devices that were busy when their volumes were unstaged |
//! | `revival` | Has a file system mounted again that stopped after I/O errors |
//! | `release` | Unmounts everything for a shutdown or a reset |
//!
//! A stalled volume may need this member to make progress. Its I/O therefore runs in child processes (`program`), and
//! records and reports never wait for a mount.

mod agent;
mod closing;
mod compat;
mod csi;
mod directories;
mod filesystem;
mod mount;
mod objects;
mod offer;
mod port;
mod program;
mod release;
mod revival;
mod staging;
mod superblock;
mod supervisor;
mod worker;

pub use agent::{Agent, AgentSetup, Host, Metrics, VolumeMetrics};
#[allow(deprecated)]
pub use compat::Options;
pub use directories::Directories;
pub use engenho_datapath as datapath;
pub use engenho_volume_api::{DRIVER, FORMAT_LEVEL};
pub use filesystem::{missing_programs, mkfs};
pub use offer::Space;
pub use release::Reset;

/// Preferred TCP port of volume replication.
pub const PORT: u16 = 10_271;
