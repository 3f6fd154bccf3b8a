//! The side of an import that runs in a member, and its client. `docs/adr/0018-import.md` has the design.
//!
//! | module | job |
//! |---|---|
//! | `wire`, `client`, `service` | the API under `/engenho/v1/import` |
//! | `state`, `marks` | the replicated state: one record, and one mark for each imported object |
//! | `emptiness` | the check before the first pass |
//! | `batch`, `sweep` | a pass: storing its objects, then removing those that it did not send |
//! | `controller`, `orphans` | the leader's steps at the beginning and at the finish |
//! | `bound_pods` | the refusal of pods that would mount a claim before the finish |
//! | `source_upgrades` | the source's upgrade Plans, which must not run here |
//! | `webhooks` | the start of admission webhooks |

mod batch;
mod bound_pods;
mod client;
mod controller;
mod emptiness;
mod id;
mod marks;
mod orphans;
mod service;
mod source_upgrades;
mod state;
mod sweep;
#[cfg(test)]
mod tests;
mod transaction;
mod webhooks;
mod wire;

pub use client::{Client, Error};
pub use controller::{add_held_controller, finding};
pub use service::{Cluster, install};
pub use webhooks::add_webhook_controller;
pub use webhooks::plan::{Need, need, selects};
pub use wire::{BASELINE, Begin, Facts, PATH, Phase, Problem, Progress, Sample, Written};
