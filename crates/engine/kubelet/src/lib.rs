//! The kubelet: runs the pods that are bound to this node.
//!
//! [`Kubelet::start`] starts it, [`KubeletHandle`] queries it, and [`Server`] serves its HTTP API. A pod passes through
//! these modules:
//!
//! 1. `sources` supply the desired pods: the pod informer and static pod manifests. `checkpoint` restores the pods from
//!    before a restart.
//! 2. `pods` admits each pod and runs a pod worker for it (`pods/worker.rs`). Each sync reads the pod's sandboxes and
//!    containers over the CRI, publishes the pod status, computes the next actions (`pods/plan/`, pure), and executes
//!    them.
//! 3. `pleg` and `prober` wake the pod worker when a container's state or a probe result changes.
//! 4. `status_manager` and `events` write to the API server whenever it is reachable.
//!
//! | module | job |
//! |---|---|
//! | `kubelet` | builds the components and starts their loops |
//! | `eviction`, `shutdown` | eviction manager and space guard; graceful node shutdown |
//! | `images` | image pulls, registry credentials, image GC |
//! | `logs` | log rotation, termination messages |
//! | `devices`, `dra` | device plugins; dynamic resource allocation |
//! | `cgroups`, `qos` | pod and QoS cgroups |
//! | `node_status`, `stats` | the Node's status; resource usage |
//! | `housekeeping` | periodic image GC and cleanup of orphaned pods |
//!
//! Containers keep running when the kubelet stops or the API server is unavailable.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod api_objects;
mod backoff;
mod blocking;
mod cgroups;
mod checkpoint;
mod clock;
mod config;
mod devices;
mod disk;
mod disk_state;
mod dra;
mod events;
mod eviction;
pub mod grpc;
mod handle;
mod hooks;
mod housekeeping;
mod images;
mod instrumented;
mod kubelet;
mod logs;
mod metrics;
mod mirror_client;
mod mirror_pods;
mod node_report;
mod node_state;
mod node_status;
mod oom;
mod options;
mod pleg;
mod pod_cache;
mod pod_resources;
mod pod_resources_v1;
mod pod_view;
mod pods;
mod pods_api;
mod prober;
mod qos;
mod server;
mod shutdown;
mod source_sync;
mod sources;
pub mod stats;
mod status_manager;
#[cfg(feature = "testing")]
pub mod testing;
mod user_namespaces;
mod volume_store;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use cgroups::stop_slice;
pub use config::{ConfigError, KubeletConfig};
pub use devices::DeviceCount;
pub use disk_state::DiskCharges;
pub use eviction::shared_disk::DiskShare;
pub use eviction::{Signal, SoftThreshold, ThresholdValue, Thresholds};
pub use handle::KubeletHandle;
pub use images::ImageStoreLookup;
pub use images::gc_policy::ImageGcPolicy;
pub use images::keyring::Keyring;
pub use images::providers::CredentialProvider;
pub use images::verification::PullVerification;
pub use kubelet::{Kubelet, KubeletError};
pub use logs::LogRotation;
pub use node_report::{NodeStatusReport, Pressure};
pub use options::{KubeletSetup, Tuning};
pub use pod_view::{ContainerView, LookupError, PodView};
pub use server::{Body, Caller, MetricsSource, Server, ServerOptions};
pub use shutdown::ShutdownGrace;
pub use volume_store::{VolumeImage, VolumeStore};
