//! The embedded runtime: pods and containers with nothing installed.
//!
//! [`Embedded`] is an [`engenho_cri::Runtime`]. It makes sandboxes and containers with libcontainer, on images that
//! [`engenho_content::Images`] holds. Each pod has a small process of its own, the shim: the same executable, started
//! as `engenho shim`. The shim is the parent of the pod's containers, writes their logs and their exit codes, and
//! lives on when this process ends, by whatever means; [`Embedded::start`] finds it again.
//!
//! What the executable has to do: call [`shim_main`] for its hidden subcommand `shim`, as early as it can, before any
//! thread or runtime exists.
//!
//! | what | where |
//! |---|---|
//! | methods of the interface | `embedded/` |
//! | what a container is made of, as pure functions | `spec/`, `seccomp/`, `cgroup/limits.rs`, `cgroup/devices.rs`, `idmap.rs` |
//! | the process beside each pod | `shim/pod.rs` |
//! | the only place that knows libcontainer | `shim/worker.rs`, `shim/launcher.rs` |
//! | what both say to each other | `protocol.rs` |

mod apparmor;
mod cdi;
mod cgroup;
mod client;
mod embedded;
mod host;
mod idmap;
mod image_volumes;
mod layout;
mod mounts;
mod namespaces;
mod network;
mod os;
mod protocol;
mod records;
mod seccomp;
mod shim;
mod spec;

pub use embedded::{Embedded, EmbeddedOptions, ResetError, StartError, reset};
pub use host::{Problem, missing, missing_controllers, try_overlay};
pub use network::{NetworkError, PodNetwork, PortMapping, Protocol, SandboxNetwork};
pub use shim::shim_main;
