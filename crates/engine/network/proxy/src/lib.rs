//! kube-proxy replacement and NetworkPolicy enforcement with nftables.
//!
//! [`Proxy::start`] watches the cluster and maintains two nftables tables. `engenho-services` DNATs Service traffic to
//! an endpoint. `engenho-policies` drops traffic that the NetworkPolicies of this node's pods do not allow. The data
//! path is in the kernel, so rules stay in force while the daemon is down, and a restarted daemon adopts them.
//! [`reset`] removes everything.
//!
//! A change to one API object is a small transaction, whatever the cluster's size. Each Service or pod claims the
//! nftables objects that it needs, and only newly claimed or no longer claimed objects are added or deleted.
//!
//! | part | path |
//! |---|---|
//! | entry point | `proxy.rs` |
//! | watches, and compact forms of API objects | `watch.rs`, `services/info.rs`, `policies/info.rs` |
//! | endpoint selection and Service rules | `services/endpoints.rs`, `services/plan.rs`, `services/layout.rs`, `services/picker.rs` |
//! | limits of a namespace | `services/budget.rs`, `policies/plan.rs` |
//! | cleanup of stale conntrack entries | `services/conntrack.rs`, `services/run.rs` |
//! | `healthCheckNodePort` for load balancers | `services/health.rs` |
//! | kube-proxy's `/healthz`, `/livez` and `/proxyMode` | `healthz.rs` |
//! | NetworkPolicy rules | `policies/rules.rs` (one policy), `policies/group.rs` (peers), `policies/state.rs` |
//! | desired state of a table, and syncing it to the kernel | `desired.rs`, `syncer.rs` |

mod avoided;
mod counted_set;
mod desired;
#[cfg(test)]
mod desired_tests;
mod error;
mod events;
mod healthz;
mod http;
#[cfg(test)]
mod model;
mod offline;
#[cfg(test)]
mod offline_tests;
mod policies;
mod pool;
mod proxy;
mod ranges;
mod services;
mod stats;
mod syncer;
mod ticker;
mod watch;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use avoided::Avoided;
pub use engenho_nft::reserved::{Destination, Holder, Reserved};
pub use error::ProxyError;
pub use offline::{PlanSize, plan_size};
pub use proxy::{NodePorts, Proxy, ProxySetup, probe, reserve_ports, reset};
pub use stats::{ProxyStats, TableStats};
pub use watch::Amendment;
