//! Embedded container runtime: runs pods without containerd or runc installed.
//!
//! [`Embedded`] implements [`engenho_cri::Runtime`]. It creates sandboxes and containers with libcontainer, from the
//! images in [`engenho_content::Images`]. Each pod has a small shim process: the same executable, started as `engenho
//! shim`. The shim is the parent of the pod's containers, writes their logs and exit codes, and survives any exit or
//! crash of this process; [`Embedded::start`] reconnects to it.
//!
//! The executable must call [`shim_main`] for its hidden `shim` subcommand as early as possible, before any thread or
//! async runtime exists.
//!
//! | topic | location |
//! |---|---|
//! | CRI methods | `embedded/` |
//! | OCI spec, seccomp filters, cgroup limits and ID mappings, as pure functions | `spec/`, `seccomp/`, `cgroup/limits.rs`, `cgroup/devices.rs`, `idmap.rs` |
//! | whether a container can start on this host | `embedded/trial.rs`, `embedded/readiness.rs` |
//! | the shim's event loop | `shim/pod.rs` |
//! | all use of libcontainer | `shim/worker.rs`, `shim/launcher.rs` |
//! | WebAssembly and Lisp programs | `guest/`, `shim/guest.rs` |
//! | protocol between runtime and shim | `protocol.rs` |

mod apparmor;
mod cdi;
mod cgroup;
mod client;
mod embedded;
pub mod guest;
mod host;
mod idmap;
mod image_volumes;
mod layout;
mod mount_points;
mod mounts;
mod namespaces;
mod nesting;
mod network;
pub mod nvidia;
mod os;
mod protocol;
mod records;
mod seccomp;
mod shim;
mod spec;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use embedded::{Embedded, EmbeddedOptions, HostFault, ResetError, StartError, reset, try_container};
pub use host::{MissingPrerequisite, missing, missing_controllers, missing_controllers_for_cri, try_overlay};
pub use network::{NetworkError, PodNetwork, PortMapping, Protocol, SandboxNetwork};
pub use shim::shim_main;
