//! Controllers that end things: garbage, evictions, requests for certificates, tokens of joining machines.

mod evictions;
mod garbage;
mod leases;
mod nodes;
mod podgc;
mod pods;
mod requests;
mod tokens;

use std::sync::Arc;

use engenho_controller_runtime::Starter;

pub use requests::{Authority, AuthorityError};

/// Upstream's account for all that is done about nodes.
const NODE_CONTROLLER: &str = "node-controller";
/// What an earlier leader wrote about a silent node counts only after this time, milliseconds: whoever leads now hears
/// within it which nodes live.
const SETTLE_MS: u64 = 40_000;

/// Adds all controllers of this crate that need nothing but the API.
pub fn add(starter: &mut Starter) {
    let frame = starter.frame().clone();
    starter.keyed(garbage::GarbageCollector::new(&frame));
    starter.keyed(podgc::PodCollector::new(&frame));
    starter.keyed(evictions::TaintEviction::new(&frame));
    starter.keyed(nodes::NodeLifecycle::new(&frame));
    starter.keyed(requests::Approver::new(&frame));
    starter.keyed(requests::Cleaner::new(&frame));
    starter.keyed(tokens::BootstrapSigner::new(&frame));
    starter.keyed(tokens::TokenCleaner::new(&frame));
    starter.keyed(leases::LeaseCollector::new(&frame));
}

/// Adds the controller that signs approved requests for certificates.
pub fn add_signer(starter: &mut Starter, authority: Arc<dyn Authority>) {
    let frame = starter.frame().clone();
    starter.keyed(requests::Signer::new(&frame, authority));
}
