//! The node's side of the volume provisioner: the CSI node service and the data path's supervisor.
//!
//! | Module | Job |
//! |---|---|
//! | `offer` | Publishes the free space, key and address in the Node |
//! | `room` | Divides a disk that the volumes share with the kubelet |
//! | `objects` | Watches the Volumes, and writes this node's status in them |
//! | `supervisor` | Keeps the data path running while the node has volumes |
//! | `port` | Chooses the replication port |
//! | `worker` | Passes one volume's record to the data path, and its report back |
//! | `lease` | Renews the lease of a volume's pods through the quorum |
//! | `csi`, `staging` | Mount volumes for the kubelet |
//! | `closing` | Remembers the devices that were busy when their volumes were unstaged |
//! | `revival` | Has a file system mounted again that stopped after I/O errors |
//! | `release` | Unmounts everything for a shutdown or a reset |
//! | `shutdown_unit` | Does so at a shutdown that finds the member stopped |
//! | `abandoned` | Releases the hung devices of a data path that was killed |
//! | `tether` | Has the devices of a killed container freed |
//! | `disk` | Notices that the disk of the images is not mounted |
//! | `trim` | Returns free blocks to the host |
//!
//! A stalled volume may need this member to make progress. Its I/O therefore runs in child processes (`program`), and
//! records and reports never wait for a mount.

mod abandoned;
mod agent;
mod closing;
mod csi;
mod directories;
mod disk;
mod filesystem;
mod lease;
mod mount;
mod objects;
mod offer;
mod port;
mod program;
mod release;
mod revival;
mod room;
mod shutdown_unit;
mod staging;
mod superblock;
mod supervisor;
mod tether;
mod trim;
mod worker;

pub use abandoned::hung_devices;
pub use agent::{Agent, AgentSetup, Host, Metrics, VolumeMetrics};
pub use directories::Directories;
pub use disk::{MissingDisk, missing_disk};
pub use engenho_datapath as datapath;
pub use engenho_volume_api::DRIVER;
pub use engenho_volume_api::REPLICATION_PORT as PORT;
pub use filesystem::{missing_programs, mkfs};
pub use offer::Space;
pub use release::{Reset, release_at_exit, shutdown_main};
pub use room::KubeletShare;
pub use shutdown_unit::{SHUTDOWN_COMMAND, is_host_shutting_down, systemd_service};
pub use tether::{TETHER_COMMAND, tether_main};
