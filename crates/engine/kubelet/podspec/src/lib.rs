//! Translation of a Pod into CRI configs, cgroup limits and a PodStatus, exactly as upstream's kubelet does it.
//!
//! Everything is a pure function: the node ([`NodeSettings`]), referenced objects, runtime state and the time are
//! arguments. A pod goes through these steps:
//!
//! 1. [`check_size`] and [`admit`] run kubelet admission; [`cgroups`] computes the pod cgroup's path and limits.
//! 2. [`sandbox_config`] builds the argument of `Runtime::run_pod_sandbox`, and [`hosts_file`] the pod's `/etc/hosts`.
//! 3. For each container, [`referenced`] lists the objects that its [`environment`] needs, [`sub_paths`] lists the
//!    subPath mounts to prepare, and [`container_config`] builds the argument of `Runtime::create_container`.
//! 4. [`status::pod_status`] derives the PodStatus from the runtime's state.
//! 5. [`resize`] plans in-place resizes.
//!
//! After a kubelet restart, a [`ContainerRecord`] is recovered from the labels and annotations stored in the runtime.

mod admit;
mod allocatable;
pub mod cgroups;
mod container;
mod context;
mod dns;
pub mod downward;
mod env;
mod env_file;
mod error;
mod expand;
mod hostname;
mod hosts;
mod linux;
mod memory;
mod mounts;
mod pods;
mod profiles;
mod qos;
mod record;
mod requests;
pub mod resize;
pub mod restart;
mod sandbox;
mod security;
mod services;
mod settings;
mod size;
pub mod status;
mod text;

pub use admit::{AdmissionError, InsufficientResource, admit, check_update_features, pods_to_preempt};
pub use allocatable::{allocatable, allocatable_changes};
pub use container::{ContainerContext, Devices, VolumePath, container_config, log_path};
pub use context::{IdRange, PodContext, WarningEvent};
pub use dns::parse_resolv_conf;
pub use env::{Environment, References, Sources, environment, referenced};
pub use env_file::EnvFile;
pub use error::SpecError;
pub use hosts::hosts_file;
pub use linux::{container_resources, cpu_shares};
pub use memory::{MemoryPolicy, MemoryQos, protected_memory};
pub use mounts::{SubPath, sub_paths};
pub use pods::{CONFIG_SOURCE, as_container, is_critical, is_sidecar, is_static};
pub use qos::{QosClass, oom_score_adj, qos_class};
pub use record::{CONTAINER_NAME, ContainerRecord, POD_NAME, POD_NAMESPACE, POD_UID, container_hash};
pub use requests::{limits, requests};
pub use sandbox::{NextSandbox, Sandbox, log_directory, next_sandbox, sandbox_config};
pub use security::{ImageUser, effective as effective_security_context};
pub use settings::{CgroupVersion, NodeSettings};
pub use size::{POD_PROCESS_BYTES_MAX, POD_TOO_LARGE, PROCESS_BYTES_MAX, check_size};
