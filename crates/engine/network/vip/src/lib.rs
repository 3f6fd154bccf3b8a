//! Holds virtual IPs on a host, and announces them with gratuitous ARP and unsolicited neighbour advertisements.
//!
//! The leader decides who holds an address. A *keeper* process carries that out, so that an address survives a restart of
//! the member, and is still given up if the host is cut off meanwhile. `plan.rs` has the rules.

mod client;
mod keeper;
mod link;
mod os;
mod packets;
mod plan;

pub use self::client::{Keeper, stop};
pub use self::keeper::{COMMAND, main};
pub use self::link::{is_permitted, networks};
pub use self::plan::{ORDERS_INTERVAL_MS, Orders};
