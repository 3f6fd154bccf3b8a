//! Notifications and Events about findings, and the heartbeat. See docs/MONITORING.md.
//!
//! One control member is the *sender*. Gossip decides which, and the control members merge their ledgers of sent
//! findings over the mesh. Nothing goes through Raft, so a lost quorum is reported like any other finding.
//!
//! | Module | Contents |
//! |---|---|
//! | `plan` | The choice of the sender, and of the findings that are due |
//! | `collector` | The findings of all members |
//! | `events` | The Events about findings, which the leader records |
//! | `ledger` | The record of sent findings |
//! | `receiver`, `message` | The URLs, and the request for each kind of receiver |
//! | `service`, `sender` | The calls and tasks of a member, and the sender's loop |

mod collector;
mod events;
mod ledger;
mod message;
mod plan;
mod receiver;
mod sender;
mod service;

pub use receiver::{InvalidUrl, Receiver, SecretUrl, Targets};
pub use service::{LEDGER_FILE, Notifier, NotifierSetup, SendTest, TestResult};
