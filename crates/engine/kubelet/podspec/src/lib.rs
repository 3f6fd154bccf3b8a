//! From a Pod to what a runtime is told and what users see, exactly as the kubelet of Kubernetes 1.34 does it.
//!
//! Everything is a pure function: the node ([`NodeSettings`]), what a pod refers to, what the runtime has and the time
//! are arguments. A pod goes this way:
//!
//! 1. [`admit`] says whether the node takes it; [`cgroups`] names its control group and what is written there.
//! 2. [`sandbox_config`] gives what `Runtime::run_pod_sandbox` is told, [`hosts_file`] its `/etc/hosts`.
//! 3. For each container [`referenced`] names the objects that its [`environment`] needs, [`sub_paths`] the parts of
//!    volumes to prepare, and [`container_config`] gives what `Runtime::create_container` is told.
//! 4. [`status::pod_status`] makes its status of what the runtime says then.
//! 5. [`resize`] tells what to do when it asks for other resources.
//!
//! After a restart of the agent a [`ContainerRecord`] is read from what the runtime kept.

mod admit;
mod allocatable;
pub mod cgroups;
mod container;
mod context;
mod dns;
pub mod downward;
mod env;
mod error;
mod expand;
mod hostname;
mod hosts;
mod linux;
mod mounts;
mod pods;
mod profiles;
mod qos;
mod record;
mod requests;
pub mod resize;
mod sandbox;
mod security;
mod services;
mod settings;
pub mod status;
mod text;

pub use admit::{Refusal, Shortage, admit, make_room};
pub use allocatable::{allocatable, allocatable_changes};
pub use container::{ContainerContext, Devices, VolumePath, container_config, log_path};
pub use context::{IdRange, Notice, PodContext};
pub use dns::parse_resolv_conf;
pub use env::{Environment, References, Sources, environment, referenced};
pub use error::SpecError;
pub use hosts::hosts_file;
pub use linux::{container_resources, cpu_quota_us, cpu_shares};
pub use mounts::{SubPath, sub_paths};
pub use pods::{CONFIG_SOURCE, as_container, is_critical, is_sidecar, is_static};
pub use qos::{QosClass, oom_score_adj, qos_class};
pub use record::{CONTAINER_NAME, ContainerRecord, POD_NAME, POD_NAMESPACE, POD_UID, container_hash};
pub use requests::{limits, requests};
pub use sandbox::{NextSandbox, Sandbox, log_directory, next_sandbox, sandbox_config};
pub use security::{ImageUser, effective as effective_security_context};
pub use settings::{CgroupVersion, NodeSettings};
