//! Services and network policies as packet filter rules.
//!
//! [`Proxy::start`] follows the cluster and keeps two tables of this machine's packet filter: `engenho-services` leads what is
//! sent to a Service to one of its endpoints, `engenho-policies` holds back what the NetworkPolicies of this machine's pods
//! don't allow. The kernel does the rest, so rules stay in force while the daemon is away: when it is back, it goes on from
//! what it finds. [`reset`] takes everything away.
//!
//! A change of one object is a small transaction, however much there is: its owner claims pieces of a table, and only pieces
//! that nobody claimed before, or nobody claims any more, come and go.
//!
//! | what | where |
//! |---|---|
//! | the way in | `proxy.rs` |
//! | objects of the API, as small as they can be kept | `watch.rs`, `services/facts.rs`, `policies/facts.rs` |
//! | which endpoints get the traffic of a Service | `services/endpoints.rs` (chooses), `services/plan.rs`, `services/layout.rs` (rules) |
//! | health of Services for load balancers | `services/health.rs` |
//! | kube-proxy's `/healthz`, `/livez` and `/proxyMode` | `healthz.rs` |
//! | what a pod's policies let through | `policies/rules.rs` (one pod), `policies/group.rs` (whom), `policies/state.rs` |
//! | what a table should hold, and bringing it there | `ledger.rs` (decides), `keeper.rs` (does) |

mod error;
mod figures;
mod healthz;
mod http;
mod keeper;
mod ledger;
#[cfg(test)]
mod ledger_tests;
#[cfg(test)]
mod model;
mod policies;
mod pool;
mod proxy;
mod ranges;
mod roster;
mod services;
mod turns;
mod watch;

pub use error::ProxyError;
pub use figures::{Figures, TableFigures};
pub use proxy::{NodePorts, Proxy, ProxyOptions, probe, reset};
