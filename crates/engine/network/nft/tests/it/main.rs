//! nftables tests against the real kernel, in private network namespaces.
#![allow(clippy::disallowed_methods)]

mod hostports;
mod listed;
mod monitor;
mod tables;

use engenho_nft::testing::netns;

/// Creates a network namespace. Prints the reason and returns `None` without the privilege.
fn netns() -> Option<netns::Netns> {
    netns::Netns::new().map_err(|reason| println!("skipped: {reason}")).ok()
}
