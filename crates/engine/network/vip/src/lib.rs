//! Holds virtual IPs on a host, and announces them with gratuitous ARP and unsolicited neighbour advertisements.
//!
//! The leader decides who holds an address. A speaker process, as in MetalLB, carries that out, so that an address
//! survives a restart of the member, and is still given up if the host is cut off meanwhile. `plan.rs` has the rules.

mod client;
mod link;
mod os;
mod packets;
mod plan;
mod speaker;

pub use self::client::{SpeakerClient, stop};
pub use self::link::{is_permitted, networks};
pub use self::plan::{DesiredState, HEARTBEAT_INTERVAL_MS};
pub use self::speaker::{COMMAND, main};
