//! nftables and conntrack over netlink, without the `nft` command.
//!
//! A [`Batch`] holds changes to one table. [`Netlink::commit`] applies them atomically, or reports which object the
//! kernel rejected. [`Netlink`] also lists chains, sets and conntrack entries. Rules are written as the kernel's
//! low-level [`Expression`]s; `nft list ruleset` displays them.
//!
//! [`hostports`] builds on this to implement the `hostPort` of pods, and [`reserved`] to protect the members' own
//! ports.
//!
//! A [`Monitor`] waits for the changes of other programs. All other calls block, but only while the kernel processes
//! them. From async code, use `spawn_blocking`. Requires Linux 5.13 or later.

mod address;
mod batch;
#[cfg(test)]
mod batch_tests;
mod conntrack;
mod error;
mod expression;
pub mod hostports;
mod list;
mod monitor;
mod netlink;
mod object;
pub mod pause;
mod replace;
pub mod reserved;
pub mod steps;
#[cfg(feature = "testing")]
pub mod testing;
mod userdata;
mod wire;

#[cfg(test)]
#[path = "../tests/it/main.rs"]
mod it;

pub use address::{Field, Protocol, UnknownProtocol, Value, Version, join};
pub use batch::Batch;
pub use conntrack::{Flow, FlowTuple};
pub use error::Error;
pub use expression::{
    CompareOp, ConntrackKey, DynsetOp, Expression, Header, Meta, Name, Register, RejectWith, Side, Verdict,
};
pub use list::{ListedChain, ListedSet};
pub use monitor::Monitor;
pub use netlink::{Netlink, remove};
pub use object::{
    Base, Chain, ChainType, DynamicSet, Element, Extent, Family, Hook, MapsTo, Rule, Set, Table, Target, priority,
};
pub use replace::{replace, replace_table};
