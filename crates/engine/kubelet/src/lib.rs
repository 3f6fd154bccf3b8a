//! The node agent in the place of the kubelet: runs the pods that are bound to this machine.
//!
//! [`Agent::start`] starts it, [`AgentHandle`] is what others see of it. Inside, one thing leads to the other:
//!
//! 1. `sources` tell which pods are wanted: the API, manifests on the disk, and what was known before a restart.
//! 2. `pods` has a worker for each. It looks at the runtime (`observe.rs`), asks what to do (`plan/`, pure), does it
//!    (`act.rs`, `start.rs`, `stop.rs`), and tells how the pod is (`publish.rs`).
//! 3. `probes` and `relist` wake it when something changes.
//! 4. `statuses` and `events` write to the API, as soon as that is there.
//!
//! `eviction`, `collect`, `devices`, `dra` and `node` look after the machine. Pods run on whatever becomes of the agent or the API.

mod agent;
mod cgroups;
mod clock;
mod collect;
mod config;
mod devices;
mod disk;
mod dra;
mod events;
mod eviction;
pub mod grpc;
mod handle;
mod hooks;
mod images;
mod instrumented;
mod known;
mod logs;
mod metrics;
mod mirrors;
mod node;
mod objects;
mod oom;
mod options;
mod pod_resources;
mod pods;
mod probes;
mod relist;
mod server;
mod shared;
mod shutdown;
mod sources;
pub mod stats;
mod statuses;
mod table;
#[cfg(feature = "testing")]
pub mod testing;

pub use agent::{Agent, AgentError};
pub use cgroups::stop_slice;
pub use config::{ConfigError, KubeletConfig};
pub use devices::DeviceCount;
pub use eviction::{Least, Pressure, Signal, Soft, Thresholds};
pub use handle::{AgentHandle, ContainerView, LookupError, PodView};
pub use images::collect::Marks;
pub use images::providers::CredentialProvider;
pub use logs::Rotation;
pub use node::NodeFacts;
pub use options::{AgentOptions, Tuning};
pub use server::{Body, Caller, Server, ServerOptions};
pub use shutdown::ShutdownGrace;
