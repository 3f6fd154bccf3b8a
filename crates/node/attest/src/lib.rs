//! The parts that show and prove the state of a cluster, and so need both its chain and its Kubernetes objects.
//!
//! | module | purpose |
//! |---|---|
//! | `members` | members and blocks in the Kubernetes API; role changes as Events |
//! | `witnesses` | checkpoints for outside witnesses |
//! | `receipts` | receipts in the chain, and their deletion |
//! | `compliance` | the facts of compliance scans |
//! | `extensions` | registration of engenho's own kinds and admission plugins |
//! | `service` | access to all this from any member |

mod compliance;
mod extensions;
mod members;
mod receipts;
mod service;
mod witnesses;

pub use service::Attestation;

/// The API group of members, blocks and outside witnesses.
const GROUP: &str = "revoada.engenho.io";
